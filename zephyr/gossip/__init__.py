"""Membership and failure detection: SWIM with the Lifeguard extensions, as in HashiCorp's memberlist.

Start with `swim`, which has the table of states and routes events to the other parts of a pure state machine:

- Failure detection: `probes`, `pings`, `suspicion_handler`, `suspicion`, `exits`, `phi`, `death_certificates`.
- Membership: `table`, `local`, `alive_handler`, `discovery`, `id_conflicts`, `foreign_clusters`, `versions`.
- Dissemination and timing: `outbox`, `broadcasts`, `push_pull`, `timers`.

The wire format is in `codec`, `envelope` and `replay`. `transport` does the I/O, with `udp`, `streams`, `names` and
`endpoint`.
"""
