"""Programs that generate the dashboards for Grafana and the list of metrics.

`python -m tools.monitoring` writes the generated files. A test compares them with the committed ones.
"""
