"""The deployments of deploy/, on this machine."""
