"""The JSON documents that describe a node and a cluster, each declared once.

The builders and the readers share these types. `schema` derives the schemas of `/openapi.json` from them, and `peers`
the filter for what other nodes report. The names of fields are an interface: new ones may be added, but none may
change. The package is pure.

Modules that declare documents do not postpone their annotations, because a `TypedDict` would then miss `NotRequired`.
"""
