"""Membership without gossip and etcd."""
