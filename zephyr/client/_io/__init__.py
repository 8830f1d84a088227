"""The sockets, threads and event loops of both clients. All other modules of the client perform no I/O."""
