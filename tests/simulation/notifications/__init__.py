"""What the cluster tells its clients unasked: Pub/Sub messages, invalidations and change streams."""
