# shellcheck shell=bash
# Writes the script's keys, keeps requests going, reads the keys back and removes them. No key is written again once it
# is acknowledged, so nothing can hide its loss. The results of `send` go to files in $work: before, during and after.

keys_max=3000  # Then the traffic only reads.
round_keys=4   # Keys that the traffic writes, and reads, between two pauses.
ttl_s=0
can_write=yes
traffic=()     # The ids of its processes.
pending=()     # Numbers of the keys that `send_pending` has still to do.

set_pending() {  # To the first $1 keys.
    local n
    pending=()
    for ((n = 0; n < $1; n++)); do pending[n]="$n"; done
}

send_pending() {  # Send method $1 with query $2, and add the results to file $3. Succeed if no key is left.
    local n result detail
    for n in "${pending[@]}"; do echo "$1 $n $2"; done | send >"$work/results"
    while read -r _ n result detail; do
        echo "$1 $n $result $detail"
        [[ "$result" =~ failed|unknown ]] || unset "pending[n]"
    done <"$work/results" >>"$work/$3"
    [ "${#pending[@]}" = 0 ]
}

# Note that the first $1 keys may exist. This precedes their writes, whose results an interrupted script never sees.
claim_keys() { echo "$1" >>"$work/claimed"; }

write_keys() {
    ttl_s="$((600 + 5 * limit_s))"  # It outlasts all waits of a run.
    touch "$work/before" "$work/during" "$work/after"
    claim_keys "$tags"
    if [ "$(send <<<"PUT 0 ttl=$ttl_s")" = "PUT 0 failed 403" ]; then
        can_write=""
        rm "$work/claimed"
        omissions+=("keys and requests, because the token cannot write")
        return
    fi
    set_pending "$tags"
    retry send_pending PUT "ttl=$ttl_s" before || fail 2 "the cluster refuses writes before the fault: $(tail -n 1 "$work/before")"
    echo "wrote $tags keys with the prefix $prefix and a TTL of $ttl_s s"
}

start_traffic() {
    [ -n "$can_write" ] || return 0
    run_traffic >>"$work/during" &
    traffic+=($!)
    run_increments >>"$work/counts" &
    traffic+=($!)
}

is_told_to_stop() { [ -e "$work/stop" ] || ! kill -0 $$ 2>/dev/null; }

run_traffic() {  # Write new keys and read the first ones. The last round begins after the order to stop.
    local first n is_last="" durations_file=durations
    trap '' INT HUP
    for ((first = tags; ; first += round_keys)); do
        if is_told_to_stop; then is_last=yes; fi
        ((first >= keys_max)) || claim_keys "$((first + round_keys))"
        for ((n = first; n < first + round_keys; n++)); do
            ((first >= keys_max)) || echo "PUT $n ttl=$ttl_s"
            echo "GET $((n % tags))"
        done | send
        [ -z "$is_last" ] || return 0
        sleep 0.1
    done
}

note_victim_gone() { echo GONE >>"$work/during"; }

stop_traffic() {
    local process
    touch "$work/stop"
    for process in "${traffic[@]}"; do wait "$process" || problems+=("the script's requests ended early"); done
    traffic=()
}

read_keys_back() {  # Read each key whose write was acknowledged.
    local method n result
    [ -n "$can_write" ] || return 0
    pending=()
    while read -r method n result _; do
        [ "$method $result" != "PUT ok" ] || pending[n]="$n"
    done < <(cat "$work/before" "$work/during")
    retry send_pending GET r=quorum after || problems+=("${#pending[@]} keys cannot be read back")
}

remove_keys() {  # One by one: a flush needs etcd, and would use up one of the few prefixes that users may flush.
    local limit_s="$request_max_s"
    [ -s "$work/claimed" ] || return 0
    set_pending "$(tail -n 1 "$work/claimed")"
    add_pending_counters
    retry send_pending DELETE "" removed || say "up to ${#pending[@]} keys with the prefix $prefix remain; they expire within $ttl_s s"
    rm "$work/claimed"
}
