# Gives the Compose cluster one address for Redis clients, through the proxy:
#
#     docker-compose -f deploy/docker-compose.yml -f deploy/redis.yml up -d
#     redis-cli -p 6300 ping
#
# The port is not 6379, which a Redis on this machine or a node of locked.yml may have. PROXY_REDIS_PORT changes it.

services:
  node:
    environment:
      ZEPHYR_REDIS: "6379"
      ZEPHYR_REDIS_OPEN: "on"  # With the tokens of locked.yml, clients still need one.

  proxy:
    ports:
      - "${BIND:-127.0.0.1}:${PROXY_REDIS_PORT:-6300}:6379"
    environment:
      REDIS_CONFIG: |
        listen redis
            bind :6379
            mode tcp
            timeout tunnel 24d              # about the maximum: pools and subscribers may be idle for long
            option tcpka
            # All connections of a client go to one node, so that EVALSHA finds what SCRIPT LOAD left there.
            balance source
            hash-type consistent
            server-template node 200 node:6379 check port 8080
            server any node:6379 backup resolve-opts allow-dup-ip
