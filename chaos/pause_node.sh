#!/usr/bin/env bash
# Pauses a node of the Compose cluster, and resumes it when the others have removed it from the ring.
#
#     chaos/pause_node.sh [--keep] [--limit SECONDS] [--verbose] [NODE]
#
# NODE          name, id or Compose number of a container; default: a random node
# --keep        leave the node paused
# --limit       longest wait for the views to agree, in seconds; default: 60
# --verbose     also show each node's view whenever it changes
# --token       access token, of the role write to check keys; default: ZEPHYR_TOKEN
# --ca          PEM file of CAs, for nodes that serve https; default: ZEPHYR_CA
# COMPOSE_PROJECT_NAME    the Compose project; default: that of deploy/
set -euo pipefail
# shellcheck source=chaos/watch.sh
. "$(dirname "$0")/watch.sh"

docker_event="pause"
# On a busy machine, the runtime may fail to freeze all processes in time, and leaves it to the caller to repeat that.
# Source: https://github.com/opencontainers/runc/pull/4388
inject() { docker pause "$victim" || { sleep 0.5 && docker pause "$victim"; } || { sleep 2 && docker pause "$victim"; }; }
undo() { docker unpause "$victim"; }

break_a_node "docker pause" "$@"
