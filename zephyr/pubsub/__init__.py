"""Publish and subscribe across the cluster. Start with `zephyr.pubsub.hub`."""
