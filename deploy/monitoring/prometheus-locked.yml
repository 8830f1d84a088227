# prometheus.yml for a locked cluster. /etc/zephyr is the directory `monitor` of deploy/create-secrets.sh.

global: {scrape_interval: 5s, evaluation_interval: 15s}
rule_files: [rules.yml]

scrape_configs:
  - job_name: zephyr
    scheme: https
    authorization: {credentials_file: /etc/zephyr/token}
    # Targets are addresses of containers, which the certificate cannot list.
    tls_config: {ca_file: /etc/zephyr/ca.crt, server_name: zephyr}
    dns_sd_configs:
      - {names: [node], type: A, port: 8080, refresh_interval: 5s}
    file_sd_configs:
      - files: [nodes/*.yml]
    relabel_configs:
      - {source_labels: [cluster], regex: "", target_label: cluster, replacement: compose}
