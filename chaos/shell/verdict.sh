# shellcheck shell=bash
# The report with which a script ends, and its exit code.

problems=()   # How the cluster has failed to recover.
omissions=()  # What was not checked.
verdict=""

row() { printf '%-13s%s\n' "$1" "$2"; }

sum() { local IFS=+; echo "$((${*:-0}))"; }

by_status() {  # Print the entries of table $1 in brackets, if it has any.
    local -n statuses="$1"
    local status text=""
    for status in "${!statuses[@]}"; do text+=", ${statuses[$status]} with ${status/-/ }"; done
    echo "${text:+ (${text#, })}"
}

print_keys() {
    local cause failed unknown
    row Keys "$written written, $intact read back intact, $(sum "${forbidden[@]}" "${allowed[@]}") lost"
    for cause in "${!forbidden[@]}"; do row "" "forbidden: ${forbidden[$cause]} $cause"; done
    for cause in "${!allowed[@]}"; do row "" "allowed: ${allowed[$cause]} $cause"; done
    failed="$(sum "${failures[@]}") failed$(by_status failures)"
    unknown="$(sum "${unknowns[@]}") of unknown outcome$(by_status unknowns)"
    row Requests "$requests sent to the ${victim:+other }nodes, $failed, $unknown"
    [ "$misses" = 0 ] || row "" "$misses of them missed a key that had been written"
}

print_increments() {
    local unserved="$increments_refused refused, $increments_unknown of unknown outcome"
    row Increments "$increments sent, $unserved, $((increments_lost + increments_excused)) lost, $increments_doubled doubled"
    [ "$increments_excused" = 0 ] || row "" "allowed: $increments_excused lost with their only replica, by eviction or by expiry"
}

print_slowest() {
    local took_s took_us slowest_us=0
    [ -s "$work/durations" ] || return 0
    while read -r took_s; do
        took_us="$((10#${took_s/./}))"  # curl writes six decimal places.
        ((took_us < slowest_us)) || slowest_us="$took_us"
    done <"$work/durations"
    row Slowest "$(((slowest_us + 999) / 1000)) ms"
}

give_verdict() {  # Print the report on the fault $1, and exit.
    local code=0 text unserved
    if [ "${#forbidden[@]}" != 0 ]; then
        code=3 verdict="FAIL: $(sum "${forbidden[@]}") of $written keys lost or changed, which the guarantees forbid"
    elif ((increments_lost + increments_doubled > 0)); then
        code=3 verdict="FAIL: $increments_lost of $increments increments lost and $increments_doubled doubled, which the guarantees forbid"
    elif [ "$stable_misses" != 0 ]; then
        code=3 verdict="FAIL: reads missed acknowledged writes, although no node failed"
    elif [ "${#problems[@]}" != 0 ]; then
        code=1 verdict="FAIL: ${problems[0]}"
    elif [ -z "$can_write" ]; then
        verdict="NO VERDICT: no key was checked; that needs a token of the role write"
    elif [ "$intact" = 0 ]; then
        verdict="NO VERDICT: the cache kept none of the keys, which the guarantees allow"
    elif [ "${#allowed[@]}" != 0 ]; then
        verdict="PASS: $(sum "${allowed[@]}") of $written keys lost, which the guarantees allow"
    else
        verdict="PASS: none of $written keys lost"
    fi
    unserved="$(sum "${failures[@]}" "${unknowns[@]}")"
    [ "$unserved" = 0 ] || verdict+="; $unserved of $requests requests failed or have an unknown outcome"
    echo
    row Fault "$1"
    print_times
    [ -z "$can_write" ] || { print_keys; print_increments; print_slowest; }
    for text in "${problems[@]}"; do row Problem "$text"; done
    for text in "${omissions[@]}"; do row "Not checked" "$text"; done
    printf '\n%s\n' "$verdict"
    exit "$code"
}
