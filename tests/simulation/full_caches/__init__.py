"""Clusters at their memory limit: what they evict, and what they keep."""
