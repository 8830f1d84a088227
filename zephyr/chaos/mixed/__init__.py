"""The mixed workload: every kind of request on the same few keys. The simulator and real nodes run the same one."""
