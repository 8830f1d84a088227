# With PORTS, docker-compose.yml uses this file in place of ../proxy-port.yml, so that the proxy is not published.

services:
  proxy:
    extends:
      file: compose-proxy.yml
      service: proxy
    ports: []
