# Prometheus for a cluster of deploy/docker-compose.yml, started by deploy/monitoring.yml.

global:
  scrape_interval: 5s  # A scrape costs a node about 10 ms. A death heals within seconds, and is to be seen.
  evaluation_interval: 15s

rule_files:
  - rules.yml

scrape_configs:
  - job_name: zephyr
    # The service's name has the addresses of all its containers: what --scale adds is found within seconds.
    dns_sd_configs:
      - names: [node]
        type: A
        port: 8080
        refresh_interval: 5s
    # Nodes elsewhere: `- targets: [10.0.0.1:8080, 10.0.0.2:8080]` with `labels: {cluster: NAME}`.
    # With --processes, list each member's own port (8081, 8082, ...), because 8080 leads to any of them.
    file_sd_configs:
      - files: [nodes/*.yml]
    relabel_configs:
      - source_labels: [cluster]
        regex: ""
        target_label: cluster
        replacement: compose
