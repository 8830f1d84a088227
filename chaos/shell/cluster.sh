# shellcheck shell=bash
# Finds the containers of the Compose cluster, and reads pages of its nodes.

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
    # shellcheck disable=SC2034  # The scripts use it.
    read -r _ etcd_container _ < <(running etcd) || fail 2 "the Compose project $project has no running etcd"
    find_ports
    check_access "${url[${nodes[0]}]}"
    began_us="${EPOCHREALTIME/[.,]/}"
    until look "${nodes[@]}"; is_whole "${nodes[@]}"; do
        [ "$(passed_us)" -lt "$((limit_s * 1000000))" ] || fail 2 "the views of the project $project do not agree before the fault"
        sleep 0.1
    done
}

find_ports() {  # Call it again after each start, because the port of a container changes.
    local id
    for id in "${nodes[@]}"; do url[$id]="http${ZEPHYR_CA:+s}://127.0.0.1:$(docker port "$id" 8080/tcp | sed 's/.*://;q')"; done
}

fetch() {  # Run curl. The token goes through stdin, because other users can see arguments.
    curl --silent --fail --max-time "$look_max_s" ${ZEPHYR_CA:+--cacert "$ZEPHYR_CA"} --header @- "$@" \
        <<<"${ZEPHYR_TOKEN:+Authorization: Bearer $ZEPHYR_TOKEN}"
}

check_access() {  # Fail at once if the node at URL $1 refuses the token, or if its certificate is not trusted.
    case "$(fetch --output /dev/null --write-out '%{http_code}' "$1/debug/views" || echo " $?")" in
        40[13]*) fail 2 "the nodes refuse access; set --token or ZEPHYR_TOKEN" ;;
        *" 60" | *" 77") fail 2 "the CA file does not verify the certificate of $1" ;;
    esac
}
