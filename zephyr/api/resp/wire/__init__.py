"""RESP as bytes: `parser` and `packed_keys` read commands, `encoding` writes replies, `pushes` buffers messages."""
