"""The RPCs between peers. Each request and reply has a type, in one module for each subject. `table` pairs them.

A message travels as a msgpack array of its fields, inside a frame (`zephyr.protocol.peer`). It may grow at its end:

- A new field has a default. Trailing defaults are not sent, so a message without the new feature keeps its bytes.
- A reader skips fields that it does not know.
- Whatever a reader must not skip needs a new operation, with the cluster version that introduces it.

A field named `mark` holds a version floor: the highest version that a replica without an entry may have had for the key
(`zephyr.store.store`).
"""
