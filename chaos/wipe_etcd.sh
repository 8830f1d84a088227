#!/usr/bin/env bash
# Kills the etcd of the Compose cluster, and starts it again at once without its data. No ring may shrink.
#
#     chaos/wipe_etcd.sh [--keep] [--limit SECONDS] [--verbose]
#
# --keep        leave etcd dead and empty
# --limit       longest wait for the views to agree, in seconds; default: 60
# --verbose     also show each node's view whenever it changes
# --token       access token, of the role write to check keys; default: ZEPHYR_TOKEN
# --ca          PEM file of CAs, for nodes that serve https; default: ZEPHYR_CA
# COMPOSE_PROJECT_NAME    the Compose project; default: that of deploy/
set -euo pipefail
# shellcheck source=chaos/watch.sh
. "$(dirname "$0")/watch.sh"

docker_event="kill"
inject() {
    lost_number="${number[${nodes[0]}]}"  # A node that still shows this number has not seen the new record.
    docker kill "$etcd_container"
    # Etcd's image has no shell, so the nodes' image deletes the data.
    docker run --rm --user 0 --network none --volumes-from "$etcd_container" --entrypoint rm \
        "$(docker inspect --format '{{.Image}}' "${nodes[0]}")" -rf /var/lib/etcd/data
}
undo() { docker start "$etcd_container"; }

break_etcd "docker kill and wipe" "" "$@"
