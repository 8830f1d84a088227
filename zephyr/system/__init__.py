"""Wrappers around the operating system and the event loop. Each module can be read on its own.

network      accept, addresses, dns, protocols, tls, pem
event loop   clock, turn, pauses, tasks
process      signals, children, cgroup, heap, errors
files        state_folder, watched_files
"""
