# Prometheus and Grafana for the cluster, with the data source, dashboards, rules and alerts:
#
#     docker-compose -f deploy/docker-compose.yml -f deploy/monitoring.yml up -d --scale node=10
#
# Grafana listens at http://127.0.0.1:3000, and Prometheus at http://127.0.0.1:9090.
# Neither runs as root, so all users must be able to read monitoring/. The option `z` labels it for SELinux.

services:
  prometheus:
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:v3.15.1}
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --storage.tsdb.path=/prometheus
      - --storage.tsdb.retention.time=15d
    ports:
      - "${BIND:-127.0.0.1}:${PROMETHEUS_PORT:-9090}:9090"
    volumes:
      - ./monitoring:/etc/prometheus:ro,z
      - prometheus:/prometheus
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    restart: unless-stopped

  grafana:
    image: ${GRAFANA_IMAGE:-grafana/grafana:13.2.4}
    environment:
      # Visitors can read everything without a login. Changes need the login admin.
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_SECURITY_ADMIN_PASSWORD: ${GRAFANA_PASSWORD:-admin}
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /var/lib/grafana/dashboards/cluster.json
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      # The Prometheus data source is a plugin, which would update itself at each start.
      GF_PLUGINS_PREINSTALL_AUTO_UPDATE: "false"
    ports:
      - "${BIND:-127.0.0.1}:${GRAFANA_PORT:-3000}:3000"
    volumes:
      - ./monitoring/grafana:/etc/grafana/provisioning:ro,z
      - ./monitoring/dashboards:/var/lib/grafana/dashboards:ro,z
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    depends_on: [prometheus]
    restart: unless-stopped

volumes:
  prometheus: {}
