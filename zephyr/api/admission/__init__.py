"""Admission control and load shedding. Start with `zephyr.api.admission.controller`."""
