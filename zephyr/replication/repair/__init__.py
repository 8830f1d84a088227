"""Background repair: rebalancing, anti-entropy and hinted handoff."""
