"""Parsers for the values that users type, and redaction of the secrets among them.

Start with `readers`. `address_settings` builds on it, and `redact` masks credentials.
"""
