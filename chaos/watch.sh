# shellcheck shell=bash
# The course of the scripts beside this one, which source it: write keys, inject the fault, watch, undo it, read the keys
# back, and give a verdict. A script defines how its fault begins (`inject`) and ends (`undo`), and what `docker events`
# calls its beginning (`docker_event`). Then it calls `break_a_node` or `break_etcd`.
#
# However a script ends, it removes its keys, and undoes its fault except with --keep. It needs bash 5, docker and curl.

say() { printf '%s\n' "$*" >&2; }
fail() { say "$(basename "$0"): $2"; exit "$1"; }

[ "${BASH_VERSINFO[0]}" -ge 5 ] || fail 2 "this is bash $BASH_VERSION, but 5 is needed; on macOS: brew install bash"
export LC_ALL=C  # For the decimal point, and for ranges of characters.

parts="$(dirname "${BASH_SOURCE[0]}")/shell"
# shellcheck source-path=chaos/shell
{
    . "$parts/arguments.sh"
    . "$parts/cluster.sh"
    . "$parts/views.sh"
    . "$parts/progress.sh"
    . "$parts/requests.sh"
    . "$parts/keys.sh"
    . "$parts/counters.sh"
    . "$parts/timeline.sh"
    . "$parts/losses.sh"
    . "$parts/verdict.sh"
}

docker_event="" broken=""
work="$(mktemp -d)"

break_a_node() {  # $1: name of the fault. The arguments of the script follow.
    local id
    understand NODE "${@:2}"
    find_whole_cluster
    [ -n "$victim" ] || victim="${nodes[RANDOM % ${#nodes[@]}]}"
    victim_id="${node_id[$victim]}"
    for id in "${nodes[@]}"; do [ "$id" = "$victim" ] || survivors+=("$id"); done
    play "$1" "$victim" "${name[$victim]} (node $victim_id)" is_gone
}

break_etcd() {  # $1: name of the fault. $2: function to wait for, or an empty text. The arguments follow.
    understand "" "${@:3}"
    find_whole_cluster
    survivors=("${nodes[@]}")
    play "$1" "$etcd_container" "${name[$etcd_container]} (etcd)" "$2"
}

find_whole_cluster() {
    find_cluster
    retry sees is_whole "${nodes[@]}" || fail 2 "the views of the project $project do not agree before the fault"
}

play() {
    local fault="$1" container="$2" target="$3" is_noticed="$4" serving=("${survivors[@]}")
    note_risks || fail 2 "the nodes do not answer before the fault"
    write_keys
    start_traffic
    read_clock before_ms || fail 2 "the nodes do not answer before the fault"

    begin "$fault $target"
    broken=yes
    inject >/dev/null
    find_fault_time "$container"
    if [ -z "$is_noticed" ] || watch_until "$is_noticed" "${survivors[@]}"; then
        note_victim_gone
    else
        problems+=("the views do not agree $limit_s s after the fault")
    fi

    if [ -n "$keep" ]; then
        omissions+=("the return of ${name[$container]}, which stays broken because of --keep")
    else
        mend "$target"
        serving=("${nodes[@]}")
    fi
    if [ "${#problems[@]}" = 0 ] && ! retry sees is_healed "${serving[@]}"; then
        omissions+=("the end of rebalancing, which takes more than $limit_s s")
    fi

    stop_traffic
    read_timelines
    read_keys_back
    judge_keys
    read_counters_back
    judge_counters
    remove_keys
    give_verdict "$fault $target"
}

mend() {
    begin "undoing it: $1"
    undo >/dev/null
    broken=""
    find_ports
    watch_until is_back "${nodes[@]}" || problems+=("the views do not agree $limit_s s after the fault was undone")
    [ -n "$verbose" ] || return 0
    # If the command zephyr is installed, it shows the final state as well.
    ! command -v zephyr >/dev/null || zephyr views --url "${url[${nodes[0]}]}" || true
}

clean_up() {
    local code=$?
    trap '' INT TERM HUP PIPE  # Neither further signals nor errors must interrupt this.
    set +e
    [ -z "$broken" ] || [ -n "$keep" ] || { say "undoing the fault"; undo >/dev/null; }
    stop_traffic
    remove_keys
    rm -rf "$work"
    [ -z "$before_ms" ] || [ -n "$verdict" ] || say "NO VERDICT: the script was stopped before its checks"
    exit "$code"
}
trap clean_up EXIT
trap 'trap "" INT TERM HUP PIPE; exit 130' INT TERM HUP PIPE
