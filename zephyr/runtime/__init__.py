"""The asyncio shell around a node's sans-I/O core.

Start with `runtime`, which builds and starts all parts, and `driver`, which passes events and effects.

    client_security, cluster_keys   load and reload tokens, certificates and the keyring
    state_disk, save_time           save and load the state file
    state_room                      watches whether that file would fit
    memory_guard, tuning            keep the process within its resource limits
    setup_facts                     collects the evidence of wrong settings
    faults                          exits after an unexpected exception
    supervisor                      runs several nodes on one machine
    doctor                          preflight checks
"""
