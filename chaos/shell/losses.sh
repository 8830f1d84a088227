# shellcheck shell=bash
# Counts the results of the requests, and decides which losses the manual allows.

declare -A evictions_before          # By container.
declare -A allowed=() forbidden=()   # Numbers of lost keys, by cause.
declare -A failures=() unknowns=()   # Numbers of requests during the fault, by status.
victim_tags=()                       # Indexed by the hash tags of which the victim is an owner.
sole_copies=()                       # Indexed by the keys that the victim may have acknowledged alone.
replicas=0 written=0 intact=0 requests=0 misses=0 stable_misses=0
is_full=""

note_risks() {  # Before the fault, record what could explain a loss.
    local id page tag=0
    for id in "${nodes[@]}"; do
        page="$(fetch "${url[$id]}/info")" || return 1
        between "evictions_before[$id]" '"evictions": ' , "$page"
        between replicas '"replicas": ' , "$page"
    done
    [ -n "$victim" ] || return 0
    while read -r page; do
        [[ "${page#*'"owners": '}" != *"\"$victim_id\""* ]] || victim_tags[tag]=yes
        tag="$((tag + 1))"
    done < <(fetch --fail-early "${url[$victim]}/debug/ring?key=[0-$((tags - 1))]")
    [ "$tag" = "$tags" ]
}

has_lacked_memory() {  # Whether a node has evicted entries or left out copies during this run.
    local id page evictions
    for id in "${nodes[@]}"; do
        [[ "${timeline[$id]:-}" != *"copies left out"* ]] || return 0
        page="$(fetch "${url[$id]}/info")" || continue
        between evictions '"evictions": ' , "$page"
        [[ "$evictions" = 0 || "$evictions" = "${evictions_before[$id]}" ]] || return 0  # A restart resets the count.
    done
    return 1
}

count() { local -n counts="$1"; counts["$2"]="$((${counts[$2]:-0} + 1))"; }  # Add one to entry $2 of table $1.

judge_keys() {
    local method n result detail is_gone="" changed=()
    [ -n "$can_write" ] || return 0
    if [[ "$(cat "$work/during" "$work/after")" = *missing* ]] && has_lacked_memory; then is_full=yes; fi
    count_requests
    while read -r method n result detail; do
        case "$method $result" in
            "GONE ") is_gone=yes ;;
            "GET changed") changed[n]=yes ;;
            "PUT ok")
                written="$((written + 1))"
                if [[ -z "$is_gone" && -n "${victim_tags[n % tags]:-}" ]] && ((replicas == 1 || detail == 1)); then
                    sole_copies[n]=yes
                fi
                ;;
        esac
    done < <(cat "$work/before" "$work/during")
    while read -r _ n result detail; do
        case "$result ${changed[n]:-}" in
            failed*) ;;
            changed* | *yes) count forbidden "had a value that this script never wrote" ;;
            missing*) judge_miss "$n" "$detail" ;;
            ok*) intact="$((intact + 1))" ;;
        esac
    done <"$work/after"
}

count_requests() {
    local result detail
    while read -r _ _ result detail; do
        case "$result" in
            "") continue ;;
            failed) count failures "$detail" ;;
            unknown) count unknowns "$detail" ;;
            missing) misses="$((misses + 1))" ;;
        esac
        requests="$((requests + 1))"
    done <"$work/during"
    # Guarantee 4: a read sees each acknowledged write, but only while the ring is stable.
    [ -n "$victim$is_full" ] || stable_misses="$misses"
}

judge_miss() {  # Count the loss of key $1, for which a read gave the cause $2.
    local cause="$2" key page
    # After a change of owners, a read forgets most deletions. They must not pass for one of the allowed losses.
    if [ "$cause" = unknown ]; then
        name_key key "$1"
        page="$(fetch "${url[${survivors[0]}]}/cluster/explain/$key")" || true
        [[ ! "$page" =~ \"miss\":\ \{\"cause\":\ \"([a-z]+) ]] || cause="${BASH_REMATCH[1]}"
    fi
    case "$cause" in
        evicted) count allowed "evicted, because the cache is full" ;;
        expired)
            if ((SECONDS >= ttl_s)); then count allowed "expired during the run"; else count forbidden "expired early"; fi
            ;;
        unknown)
            if [ -n "${sole_copies[$1]:-}" ]; then
                count allowed "had their only replica on ${name[$victim]} (--replicas 1 or --write-quorum 1)"
            elif [ -n "$is_full" ]; then
                count allowed "probably evicted: the cache is full, and the nodes no longer know the cause"
            else
                count forbidden "missing without a known cause"
            fi
            ;;
        *) count forbidden "$cause, but not by this script" ;;
    esac
}
