# shellcheck shell=bash
# Finds the containers of the Compose cluster, and reads pages of its nodes.

project="${COMPOSE_PROJECT_NAME:-deploy}"
look_max_s=1     # Longest wait for a page that is polled. A paused node does not answer.
request_max_s=5  # Longest wait for any other response: the timeout that docs/guarantees.md asks of clients.

nodes=()      # The short ids of the nodes' containers.
survivors=()  # Those that the fault spares.
victim=""     # The other one. Empty if the fault hits etcd.
declare -A name url

running() {  # The containers of a service, as "number id name", in Compose's order.
    docker ps --filter "label=com.docker.compose.project=$project" --filter "label=com.docker.compose.service=$1" \
        --format '{{.Label "com.docker.compose.container-number"}} {{.ID}} {{.Names}}' | sort -n
}

find_cluster() {
    local place id called
    for called in docker curl; do command -v "$called" >/dev/null || fail 2 "$called is not installed"; done
    docker info >/dev/null 2>&1 || fail 2 "no Docker engine answers"
    while read -r place id called; do
        nodes+=("$id")
        name[$id]="$called"
        case "$wanted" in "$place" | "$id" | "$called") victim="$id" ;; esac
    done < <(running node)
    [ "${#nodes[@]}" -ge 3 ] || fail 2 "the Compose project $project has ${#nodes[@]} running nodes; at least three are needed"
    [ -z "$wanted" ] || [ -n "$victim" ] || fail 64 "no running node is called '$wanted'; choose one of ${name[*]}"
    read -r _ etcd_container called < <(running etcd) || fail 2 "the Compose project $project has no running etcd"
    name[$etcd_container]="$called"
    find_ports
    check_access "${url[${nodes[0]}]}"
}

find_ports() {  # Call it again after each start, because the port of a container changes.
    local id
    for id in "${nodes[@]}"; do url[$id]="http${ZEPHYR_CA:+s}://127.0.0.1:$(docker port "$id" 8080/tcp | sed 's/.*://;q')"; done
}

fetch() {  # Run curl. The token goes through stdin, because other users can see arguments.
    curl --disable --silent --fail --noproxy '*' --max-time "$request_max_s" ${ZEPHYR_CA:+--cacert "$ZEPHYR_CA"} \
        --header @- "$@" <<<"${ZEPHYR_TOKEN:+Authorization: Bearer $ZEPHYR_TOKEN}"
}

between() {  # Set $1 to the part of text $4 between the first $2 and the next $3.
    local rest="${4#*"$2"}"
    printf -v "$1" '%s' "${rest%%"$3"*}"
}

check_access() {  # Fail at once if the node at URL $1 refuses the token, or if its certificate is not trusted.
    case "$(fetch --output /dev/null --write-out '%{http_code}' "$1/debug/views" || echo " $?")" in
        40[13]*) fail 2 "the nodes refuse access; set --token or ZEPHYR_TOKEN" ;;
        *" 60" | *" 77") fail 2 "the CA file does not verify the certificate of $1" ;;
    esac
}
