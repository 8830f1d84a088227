# Publishes the proxy of the Compose cluster. docker-compose.yml uses this file by itself unless PORTS is set. With
# PORTS, name it as an overlay:
#
#     PORTS=9001-9099 PROXY_PORT=9000 docker-compose -f deploy/docker-compose.yml -f deploy/proxy-port.yml up -d

services:
  proxy:
    extends:
      file: proxies/compose-proxy.yml
      service: proxy
    ports:
      - "${BIND:-127.0.0.1}:${PROXY_PORT:-8080}:8080"
