"""Who is in the ring: joins, removals, outages of etcd, cluster versions, and data that follows its owners."""
