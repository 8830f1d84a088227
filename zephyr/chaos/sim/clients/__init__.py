"""Simulated applications. Each sends one kind of request, and checks or records the replies."""
