"""Clients and applications that use real nodes."""
