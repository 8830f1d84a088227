"""`zephyr copy`, between clusters and Redis servers."""
