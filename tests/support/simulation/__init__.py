"""Clients and queries for a `Simulation`, by subject."""
