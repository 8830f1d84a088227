"""Parsers for the values that users type, and redaction of the secrets among them."""
