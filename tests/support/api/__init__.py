"""The HTTP API and the `/debug` page, without a cluster."""
