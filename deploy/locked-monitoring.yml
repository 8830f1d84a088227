# Gives the Prometheus of monitoring.yml a token for the cluster of locked.yml. Name this file after those two.

services:
  prometheus:
    command:
      - --config.file=/etc/prometheus/prometheus-locked.yml
      - --storage.tsdb.path=/prometheus
      - --storage.tsdb.retention.time=15d
    volumes:
      - {type: bind, source: "${SECRETS:-./secrets}/monitor", target: /etc/zephyr, read_only: true}
