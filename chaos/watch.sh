# shellcheck shell=bash
# Common functions of the scripts beside this one, which source it. They find the Compose cluster and read /debug/views
# of its nodes a few times a second. They print a line for each node, and the time of each result. A script defines how
# its fault begins (`inject`) and ends (`undo`), and calls `break_a_node` or `break_etcd`.
#
# Exit codes: 0 the views agree again, 1 not in time, 2 no cluster is available, 64 wrong usage, 130 Ctrl-C. A script
# always undoes its fault at the end, except with --keep. It needs bash 5, docker and curl.

limit_s=60      # Longest wait for the views to agree, once during the fault and once after it.
look_max_s=1    # Longest wait for a page. A paused node does not answer.
etcd_away_s=10  # Shortest time for which etcd is away.
project="${COMPOSE_PROJECT_NAME:-deploy}"

nodes=()  # Node ids, which are the first twelve digits of the containers' ids.
declare -A name url                                                  # By node id.
declare -A gossip etcd routable in_ring ring owners authority number  # Last page of each node. Absent: no answer.
declare -A told shown                                                # Results and lines that were printed already.
victim="" wanted="" keep="" broken="" lines_up=0
pages="$(mktemp -d)"

say() { printf '%s\n' "$*" >&2; }
fail() { say "$(basename "$0"): $2"; exit "$1"; }

# --- the cluster ---------------------------------------------------------------------------------------------

understand() {  # Parse the arguments. $1: name of the operand in the usage, or an empty text if there is none.
    local operand="$1"
    while shift && [ $# -gt 0 ]; do
        case "$1" in
            -h | --help) sed -n '2,/^[^#]/s/^# \{0,1\}//p' "$0"; exit 0 ;;
            --keep) keep=yes ;;
            --token | --ca)
                [ -n "${2:-}" ] || fail 64 "$1 needs a value"
                if [ "$1" = --ca ]; then export ZEPHYR_CA="$2"; else export ZEPHYR_TOKEN="$2"; fi
                shift
                ;;
            --token=*) export ZEPHYR_TOKEN="${1#*=}" ;;
            --ca=*) export ZEPHYR_CA="${1#*=}" ;;
            --limit)
                [[ "${2:-}" =~ ^[1-9][0-9]{0,3}$ ]] || fail 64 "--limit takes a number of seconds from 1 to 9999, not '${2:-}'"
                limit_s="$2"
                shift
                ;;
            *)
                if [[ "$1" = -* || -z "$1" || -z "$operand" || -n "$wanted" ]]; then
                    fail 64 "unknown argument '$1'; usage: $0 [--keep] [--limit SECONDS]${operand:+ [$operand]}"
                fi
                wanted="$1"
                ;;
        esac
    done
    [ -z "${ZEPHYR_CA:-}" ] || [ -r "$ZEPHYR_CA" ] || fail 64 "cannot read the CA file $ZEPHYR_CA"
}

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

# --- pages of the nodes --------------------------------------------------------------------------------------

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

look() {  # Read the pages of these nodes, all at the same time.
    local id page row
    gossip=() etcd=() routable=() in_ring=() ring=() owners=() authority=() number=()
    for id in "$@"; do
        fetch --output "$pages/$id" "${url[$id]}/debug/views" &
    done
    wait
    for id in "$@"; do
        [ -s "$pages/$id" ] || continue
        page="$(<"$pages/$id")"
        rm "$pages/$id"
        # A page is one line of JSON in a fixed order: the node itself, then a row for each member, its id first.
        between "authority[$id]" '"authority": "' '"' "$page"
        between "etcd[$id]" '"etcd": {"state": "' '"' "$page"
        between "number[$id]" '"epoch": "' '"' "$page"
        between "ring[$id]" '"digest": "' '"' "$page"
        between "owners[$id]" '"owners": [' ']' "$page"
        [ -n "$victim" ] || continue
        row="${page#*"{\"id\": \"$victim\", "}"
        # shellcheck disable=SC2034  # `all` reads them by their names.
        gossip[$id]=forgotten etcd[$id]=absent routable[$id]=false in_ring[$id]=false
        [ "$row" != "$page" ] || continue
        between "gossip[$id]" '"gossip": {"state": "' '"' "$row"
        between "etcd[$id]" '"etcd": {"state": "' '"' "$row"
        between "routable[$id]" '"routable": ' ',' "$row"
        between "in_ring[$id]" '"in_ring": ' ',' "$row"
    done
}

between() {  # Set $1 to the part of text $4 between the first $2 and the next $3.
    local rest="${4#*"$2"}"
    printf -v "$1" '%s' "${rest%%"$3"*}"
}

all() {  # Whether table $1 has one of the words $2 for each of the nodes from $3 on.
    local -n table="$1"
    local words="$2" id
    shift 2
    for id in "$@"; do [[ "${table[$id]:-nothing}" =~ ^($words)$ ]] || return 1; done
}

is_one_ring() { all ring "${ring[$1]:-none}" "$@"; }

is_whole() {  # Whether all nodes are ready and in one ring that both etcd and gossip confirm.
    local id
    all authority both "$@" && all etcd 'connected|registered' "$@" && is_one_ring "$@" || return 1
    for id in "$@"; do
        [ "$(wc -w <<<"${owners[$id]}")" = "${#nodes[@]}" ] && [ "${number[$id]}" != "${lost_number:-}" ] || return 1
        fetch --output /dev/null "${url[$id]}/readyz" || return 1
    done
}

is_back() { is_whole "$@" && tell "back in every ring, and all ready"; }

is_gone() {  # Whether no survivor uses the victim any more.
    local id done=yes
    for id in "$@"; do [[ ! "${gossip[$id]:-}" =~ ^(dead|left)$ ]] || tell "first to know" "${name[$id]}"; done
    if all gossip 'dead|left|forgotten' "$@"; then tell "all know"; else done=""; fi
    if all routable false "$@"; then tell "unroutable everywhere"; else done=""; fi
    if all in_ring false "$@"; then tell "out of the ring everywhere"; else done=""; fi
    if all in_ring false "$@" && is_one_ring "$@"; then tell "digests equal"; else done=""; fi
    [ -n "$done" ]
}

is_known() {  # Whether all nodes know that etcd is away, and it was away for long enough.
    local id
    for id in "$@"; do all etcd connected "$id" || tell "first to know" "${name[$id]}"; done
    all etcd unreachable "$@" && tell "all know"
    all authority gossip "$@" && tell "gossip alone confirms the ring"
    [ -n "${told[all know]:-}" ] && [ "$(passed_us)" -ge "$((etcd_away_s * 1000000))" ]
}

# --- output --------------------------------------------------------------------------------------------------

begin() { began_us="${EPOCHREALTIME/[.,]/}"; told=(); columns="$(tput cols 2>/dev/null || echo 80)"; tell "$1"; }

passed_us() { echo "$((${EPOCHREALTIME/[.,]/} - began_us))"; }

stamp() { local us; us="$(passed_us)"; printf '%3d.%02d s' "$((us / 1000000))" "$((us % 1000000 / 10000))"; }

tell() {  # Print a result once, with its time and its node.
    [ -z "${told[$1]:-}" ] || return 0
    told[$1]=yes
    rub_out
    printf '%s  %s%s\n' "$(stamp)" "$1" "${2:+: $2}"
}

rub_out() { [ "$lines_up" = 0 ] || printf '\e[%dA\e[J' "$lines_up"; lines_up=0; }

draw() {  # Print a line for each of these nodes: on a terminal in place, otherwise only if the line has changed.
    local id line
    rub_out
    for id in "$@"; do
        line="no answer"
        if [ -n "${ring[$id]:-}" ]; then
            line="${victim:+gossip ${gossip[$id]}, }etcd ${etcd[$id]}, ring ${number[$id]} (${ring[$id]:0:8}) of $(wc -w <<<"${owners[$id]}")"
            line+=", authority ${authority[$id]}"
        fi
        if [ -t 1 ]; then
            printf '%.*s\n' "$((columns - 1))" "              ${name[$id]}: $line"
            lines_up="$((lines_up + 1))"
        elif [ "${shown[$id]:-}" != "$line" ]; then
            shown[$id]="$line"
            printf '%s      %s: %s\n' "$(stamp)" "${name[$id]}" "$line"
        fi
    done
}

watch_until() {  # Read the nodes from $2 on until the function $1 succeeds. Fail after limit_s.
    local is_over="$1"
    shift
    until look "$@"; "$is_over" "$@"; do
        draw "$@"
        [ "$(passed_us)" -lt "$((limit_s * 1000000))" ] || fail 1 "the views do not agree after $limit_s s"
        sleep 0.1
    done
    draw "$@"
    lines_up=0
}

# --- scenarios -----------------------------------------------------------------------------------------------

break_a_node() {  # $1: name of the fault. The arguments of the script follow.
    local what="$1" survivors=() id
    shift
    understand NODE "$@"
    find_cluster
    [ -n "$victim" ] || victim="${nodes[RANDOM % ${#nodes[@]}]}"
    for id in "${nodes[@]}"; do [ "$id" = "$victim" ] || survivors+=("$id"); done
    begin "$what ${name[$victim]}"
    broken=yes
    inject >/dev/null
    watch_until is_gone "${survivors[@]}"
    mend "${name[$victim]}"
}

break_etcd() {  # $1: name of the fault. $2: function to wait for, or an empty text. The arguments follow.
    local what="$1" is_over="$2"
    shift 2
    understand "" "$@"
    find_cluster
    begin "$what"
    broken=yes
    inject >/dev/null
    [ -z "$is_over" ] || watch_until "$is_over" "${nodes[@]}"
    mend etcd
}

mend() {
    [ -z "$keep" ] || { say "$1 stays broken because of --keep"; exit 0; }
    begin "undoing it: $1"
    undo >/dev/null
    broken=""
    find_ports
    watch_until is_back "${nodes[@]}"
    # If the command zephyr is installed, it shows the final state as well.
    ! command -v zephyr >/dev/null || zephyr views --url "${url[${nodes[0]}]}" || true
}

clean_up() {
    local code=$?
    trap '' INT TERM HUP  # Further signals must not interrupt this.
    rm -rf "$pages"
    [ -z "$broken" ] || [ -n "$keep" ] || { say "undoing the fault"; undo >/dev/null; }
    exit "$code"
}
trap clean_up EXIT
trap 'exit 130' INT TERM HUP
