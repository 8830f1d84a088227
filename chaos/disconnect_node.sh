#!/usr/bin/env bash
# Disconnects a node of the Compose cluster, and connects it again when the others have removed it from the ring.
#
#     chaos/disconnect_node.sh [--keep] [--limit SECONDS] [--verbose] [NODE]
#
# NODE          name, id or Compose number of a container; default: a random node
# --keep        leave the node disconnected
# --limit       longest wait for the views to agree, in seconds; default: 60
# --verbose     also show each node's view whenever it changes
# --token       access token, of the role write to check keys; default: ZEPHYR_TOKEN
# --ca          PEM file of CAs, for nodes that serve https; default: ZEPHYR_CA
# COMPOSE_PROJECT_NAME    the Compose project; default: that of deploy/
set -euo pipefail
# shellcheck source=chaos/watch.sh
. "$(dirname "$0")/watch.sh"

docker_event="disconnect"
inject() { docker network disconnect "${project}_default" "$victim"; }
# The alias is the service's name, which Compose had set. The other nodes find this one by it.
undo() { docker network connect --alias node "${project}_default" "$victim"; }

break_a_node "docker network disconnect" "$@"
