"""RESP as bytes: parsing commands, encoding replies, and the messages that wait for a connection."""
