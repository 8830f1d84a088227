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

parts="$(dirname "${BASH_SOURCE[0]}")/shell"
# shellcheck source-path=chaos/shell
{
    . "$parts/arguments.sh"
    . "$parts/cluster.sh"
    . "$parts/views.sh"
    . "$parts/progress.sh"
}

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
