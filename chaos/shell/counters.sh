# shellcheck shell=bash
# Keeps increments going, and checks that each took effect once. The rule is that of zephyr/local/increments.py.
# Counters are the keys from number keys_max on. The results of `send` go to $work/counts.

counters=30
increments=0 increments_refused=0 increments_unknown=0 increments_doubled=0
increments_lost=0 increments_excused=0  # Lost against the guarantees, and as they allow.

increment_query() { echo "incr=1&w=quorum&ttl=$ttl_s"; }

add_pending_counters() {
    local n
    for ((n = keys_max; n < keys_max + counters; n++)); do pending[n]="$n"; done
}

run_increments() {  # In a process of its own, so that an increment that waits holds up no other request.
    local first n query durations_file=durations
    trap '' INT HUP
    query="$(increment_query)"
    for ((first = 0; ; first += round_keys)); do
        for ((n = first; n < first + round_keys; n++)); do echo "POST $((keys_max + n % counters)) $query"; done | send
        ! is_told_to_stop || return 0
        sleep 0.1
    done
}

read_counters_back() {  # One last increment of each counter returns its count.
    [ -n "$can_write" ] || return 0
    pending=()
    add_pending_counters
    retry send_pending POST "$(increment_query)" counts || problems+=("${#pending[@]} counters cannot be read back")
}

judge_counters() {
    local n result detail replies=() uncertain=() numbers
    [ -n "$can_write" ] || return 0
    while read -r _ n result detail; do
        increments="$((increments + 1))"
        case "$result" in
            ok) replies[n]+=" $detail" ;;
            failed) increments_refused="$((increments_refused + 1))" ;;
            unknown) uncertain[n]="$((${uncertain[n]:-0} + 1))" ;;
        esac
    done <"$work/counts"
    increments_unknown="$(sum "${uncertain[@]}")"
    for n in "${!replies[@]}"; do
        read -r -a numbers <<<"${replies[n]}"
        judge_counter "$n" "${uncertain[n]:-0}" "${numbers[@]}"
    done
    if ((increments_lost > 0)) && { ((SECONDS >= ttl_s)) || has_lacked_memory; }; then
        increments_excused="$((increments_excused + increments_lost))" increments_lost=0
    fi
}

judge_counter() {  # Counter $1 had $2 increments of unknown outcome. The replies of the others follow, in order.
    local n="$1" uncertain_count="$2" last="${*: -1}" number highest=0 kept=()
    shift 2
    for number; do
        ((number > last)) || kept[number]=yes
        ((number < highest)) || highest="$number"
    done
    ((highest <= $# + uncertain_count)) || increments_doubled="$((increments_doubled + highest - $# - uncertain_count))"
    if [[ "$replicas" = 1 && -n "${victim_tags[n % tags]:-}" ]]; then
        increments_excused="$((increments_excused + $# - ${#kept[@]}))"
    else
        increments_lost="$((increments_lost + $# - ${#kept[@]}))"
    fi
}
