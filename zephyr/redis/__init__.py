"""What Redis commands do to one key. The package is pure, and knows neither RESP nor replication."""
