"""etcd as a membership source: nodes register under leases, and change the ring record by compare-and-swap.

Start with `lease`, a pure state machine made of `session` (the lease's renewal and the registration) and `mirror` (a
local copy of the keys). Both use `retried_call`, and `registration` defines the keys and values. `failures` keeps what
goes wrong, and `reasons` has the words for it.

`client` does the I/O over gRPC. `choice` and `endpoints` select the etcd cluster and its address, and `tls` loads the
certificates. `trial` tries an address for `zephyr doctor`.
"""
