# Locks the Compose cluster: tokens and TLS for clients, a keyring between the nodes, and mutual TLS for etcd.
#
#     deploy/create-secrets.sh --compose deploy/secrets
#     docker-compose -f deploy/docker-compose.yml -f deploy/locked.yml up -d
#
# Whole directories are mounted, so that nodes notice when a file is replaced. Leave the files in them readable for all,
# or the containers' users cannot open them: deploy/secrets itself protects them. SECRETS names another directory, and
# REDIS_PORTS another range of ports. Under SELinux, run `chcon -R -t container_file_t deploy/secrets/{node,etcd,monitor}`.

services:
  etcd:
    command:
      - /usr/local/bin/etcd
      - --name=etcd
      - --data-dir=/var/lib/etcd/data
      - --listen-client-urls=https://0.0.0.0:2379
      - --advertise-client-urls=https://etcd:2379
      - --listen-peer-urls=http://127.0.0.1:2380
      - --initial-advertise-peer-urls=http://127.0.0.1:2380
      - --initial-cluster=etcd=http://127.0.0.1:2380
      - --auto-compaction-retention=1h
      - --log-level=warn
      - --client-cert-auth
      - --trusted-ca-file=/etc/etcd/ca.crt
      - --cert-file=/etc/etcd/tls.crt
      - --key-file=/etc/etcd/tls.key
    environment:
      ETCDCTL_ENDPOINTS: https://127.0.0.1:2379
      ETCDCTL_CACERT: /etc/etcd/ca.crt
      ETCDCTL_CERT: /etc/etcd/tls.crt
      ETCDCTL_KEY: /etc/etcd/tls.key
    volumes:
      - {type: bind, source: "${SECRETS:-./secrets}/etcd", target: /etc/etcd, read_only: true}
    healthcheck:
      test: ["CMD", "/usr/local/bin/etcdctl", "endpoint", "health"]

  # The proxy passes TLS through, and has no key.
  proxy:
    environment:
      PROXY_TLS: "on"

  node:
    ports:
      - "${BIND:-127.0.0.1}:${REDIS_PORTS:-6379-6478}:6379"
    environment:
      ZEPHYR_REDIS: "6379"
      ZEPHYR_GOSSIP_KEYRING: /etc/zephyr/keyring
      ZEPHYR_TOKENS: /etc/zephyr/tokens
      ZEPHYR_TLS_CERT: /etc/zephyr/tls.crt
      ZEPHYR_TLS_KEY: /etc/zephyr/tls.key
      ZEPHYR_ETCD_CA: /etc/zephyr/ca.crt
      ZEPHYR_ETCD_CERT: /etc/zephyr/etcd.crt
      ZEPHYR_ETCD_KEY: /etc/zephyr/etcd.key
    volumes:
      - {type: bind, source: "${SECRETS:-./secrets}/node", target: /etc/zephyr, read_only: true}
