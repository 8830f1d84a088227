"""Presents the nodes to clients as a Redis Cluster, or as masters behind Redis Sentinel.

For Redis Cluster, start with `slot_map`. `topology` decides when a MOVED is safe, and `maps_in_use` which slots a scan
covers. For Sentinel, `masters` chooses the master at `--redis`, and `sentinel_balancer` at `--redis-sentinel-port`.
"""
