#!/usr/bin/env bash
# Kills a node of the Compose cluster with SIGKILL, and starts it again when the others have removed it from the ring.
#
#     chaos/kill_node.sh [--keep] [--limit SECONDS] [--verbose] [NODE]
#
# NODE          name, id or Compose number of a container; default: a random node
# --keep        leave the node dead
# --limit       longest wait for the views to agree, in seconds; default: 60
# --verbose     also show each node's view whenever it changes
# --token       access token, of the role write to check keys; default: ZEPHYR_TOKEN
# --ca          PEM file of CAs, for nodes that serve https; default: ZEPHYR_CA
# COMPOSE_PROJECT_NAME    the Compose project; default: that of deploy/
set -euo pipefail
# shellcheck source=chaos/watch.sh
. "$(dirname "$0")/watch.sh"

docker_event="kill"
inject() { docker kill "$victim"; }
undo() { docker start "$victim"; }

break_a_node "docker kill" "$@"
