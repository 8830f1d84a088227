"""Metrics, logs and traces. Start with `metrics`, which has the catalogue of all metrics.

The request path records into `request_counts`, `error_stats` and `slow_log`. `causes` turns metrics into health
notices. `log` and `levels` make the log, and `tracing` exports spans.
"""
