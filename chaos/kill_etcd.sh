#!/usr/bin/env bash
# Kills the etcd of the Compose cluster, and starts it again with its data ten seconds later. The ring must not change.
#
#     chaos/kill_etcd.sh [--keep] [--limit SECONDS] [--verbose]
#
# --keep        leave etcd dead
# --limit       longest wait for the views to agree, in seconds; default: 60
# --verbose     also show each node's view whenever it changes
# --token       access token, of the role write to check keys; default: ZEPHYR_TOKEN
# --ca          PEM file of CAs, for nodes that serve https; default: ZEPHYR_CA
# COMPOSE_PROJECT_NAME    the Compose project; default: that of deploy/
set -euo pipefail
# shellcheck source=chaos/watch.sh
. "$(dirname "$0")/watch.sh"

docker_event="kill"
inject() { docker kill "$etcd_container"; }
undo() { docker start "$etcd_container"; }

break_etcd "docker kill" is_known "$@"
