# One node for development, as a service of your application's Compose file. Your other services reach it at
# http://cache:8080 or redis://cache:6379, and wait for it with `depends_on: {cache: {condition: service_healthy}}`.
services:
  cache:
    build:
      context: ../zephyrcache  # your clone
      dockerfile: deploy/Dockerfile
      args:
        ZEPHYRCACHE_COMPILED: "0"
    command: dev --published-at 127.0.0.1
    ports:
      - 127.0.0.1:8080:8080
      - 127.0.0.1:6379:6379
    healthcheck:
      test: [CMD, zephyr-probe, --ready]
      interval: 2s
      start_period: 60s
