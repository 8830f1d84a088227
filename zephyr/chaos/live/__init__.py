"""Load, observation and timing for faults in running clusters."""
