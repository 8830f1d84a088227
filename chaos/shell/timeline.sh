# shellcheck shell=bash
# The times of a run, from the survivors' /debug/timeline. All are by the clock that Docker's engine shares with its
# containers. The script's own clock is another one if the engine runs in a VM.

declare -A timeline=()  # The events since before_ms, one on each line, by container.
before_ms=""            # Just before the script called Docker.
fault_ms=""             # When Docker executed the fault, which can be seconds later. Empty if it does not say.

read_clock() {  # Set $1 to the nodes' time.
    local page
    page="$(fetch "${url[${survivors[0]}]}/debug/views")" && between "$1" '"now_unix_ms": ' , "$page"
}

find_fault_time() {  # $1: the container. Call it soon, because Docker keeps few events.
    local now_ms at_ns actor
    read_clock now_ms || return 0
    while read -r at_ns actor; do
        [[ "$actor" != *"$1"* || ! "$at_ns" =~ ^[0-9]{19}$ ]] || fault_ms="${fault_ms:-${at_ns:0:-6}}"
    done < <(docker events --since "${before_ms:0:-3}.${before_ms: -3}" --until "${now_ms:0:-3}.${now_ms: -3}" \
        --filter "event=$docker_event" --format '{{.TimeNano}} {{.Actor}}' 2>/dev/null)
}

read_timelines() {
    local id page
    for id in "${survivors[@]}"; do
        if page="$(fetch "${url[$id]}/debug/timeline?since=$before_ms")"; then
            timeline[$id]="${page//'{"at_unix_ms": '/$'\n'}"
        else
            problems+=("${name[$id]} does not answer")
        fi
    done
    [[ -n "$victim" || -z "$(times_of first ring-changed)" ]] || problems+=("the ring changed, although only etcd failed")
}

# Print when each node saw its $1 (first or last) event of kind $2, the earliest node first. The event must contain the
# text $3, and must not contain $4.
times_of() {
    local events event at_ms
    for events in "${timeline[@]}"; do
        at_ms=""
        while read -r event; do
            [[ "$event" = *"\"kind\": \"$2\""*"${3:-}"* && (-z "${4:-}" || "$event" != *"$4"*) ]] || continue
            at_ms="${event%%,*}"
            [ "$1" = last ] || break
        done <<<"$events"
        [ -z "$at_ms" ] || echo "$at_ms"
    done | sort -n
}

print_times() {
    local about="\"member\": \"$victim_id\"" at_ms
    # Docker records a fault when it is complete. A node may have lost its connection before that.
    for at_ms in $(if [ -n "$victim" ]; then times_of first peer-disconnected "$about"; else times_of first etcd-watch-ended; fi); do
        ((at_ms >= ${fault_ms:-0})) || fault_ms="$at_ms"
    done
    if [ -n "$fault_ms" ]; then row Times "since the fault, from the nodes' timelines"; else
        row Times "since the call of docker, from the nodes' timelines"
    fi
    row "" "first node  last node"
    if [ -n "$victim" ]; then
        print_time "gossip declared it dead" first member-dead "$about"
        print_time "its lease in etcd ended" first registration-gone "$about"
        print_time "out of the ring" first ring-changed "" "$victim_id"
        print_time "heard again" last member-alive "$about"
        print_time "back in the ring" last ring-changed "$victim_id"
        ! all step settled "${survivors[@]}" || print_time "rebalancing finished" last ring-record "(settled)"
    else
        print_time "etcd is unreachable" first etcd-unreachable
        print_time "etcd answers again" last etcd-connected
        print_time "etcd was found empty" first etcd-wiped
        print_time "registered again" last registered
    fi | sort -n -s
}

print_time() {  # Print a line with the words $1 if a node saw the event. The arguments of `times_of` follow.
    local times some=""
    mapfile -t times < <(times_of "${@:2}")
    [ "${#times[@]}" != 0 ] || return 0
    [ "${#times[@]}" = "${#survivors[@]}" ] || some=" (${#times[@]} of ${#survivors[@]} nodes)"
    row "" "$(print_seconds "${times[0]}") $(print_seconds "${times[-1]}")  $1$some"
}

print_seconds() { printf '%8.2f s' "$(($1 - ${fault_ms:-$before_ms}))e-3"; }
