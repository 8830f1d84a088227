"""The runs that `zephyr.chaos.simulate` plays. Each module combines clients, faults and judges for one subject."""
