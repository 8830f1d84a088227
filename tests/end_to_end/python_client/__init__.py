"""The Python clients, with their cached functions, locks, near cache and Django backend."""
