"""The client-facing side of a node: HTTP (`http`), the Redis protocol (`resp`) and the admin endpoints (`admin`).

Start with `commands`, the command layer that both protocols call. A request passes these modules in order:

    listener, tls               accept the connection
    client_socket, connection   timeouts and flow control
    http/, resp/                parse the request, and later encode the response
    admission/                  admission control: queue or shed the request if the node is busy
    commands, access            check the caller's role and the deadline
    operations, backend         submit the request to the node, and reserve memory for the result

`batch`, `scan` and `keyspace` handle requests for many keys. `server` puts the parts together.

The API changes the node only through `backend`, and reads it only through `zephyr.node.view`.
"""
