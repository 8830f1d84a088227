# shellcheck shell=bash
# Waits for a state of the cluster, and tells its steps. The lines have no times: polling sees an event late, by
# seconds on a busy machine. timeline.sh has the true times.

declare -A told shown  # Results and lines that were printed already.
lines_up=0

begin() { began_us="${EPOCHREALTIME/./}"; told=(); columns="$(tput cols 2>/dev/null || echo 80)"; echo "$1"; }

has_passed() { ((${EPOCHREALTIME/./} - $2 >= $1 * 1000000)); }  # Whether $1 seconds have passed since microsecond $2.

tell() {  # Print a result once.
    [ -z "${told[$1]:-}" ] || return 0
    told[$1]=yes
    rub_out
    echo "  $1"
}

rub_out() { [ "$lines_up" = 0 ] || printf '\e[%dA\e[J' "$lines_up"; lines_up=0; }

draw() {  # Print a line for each of these nodes: on a terminal in place, otherwise only if the line has changed.
    local id line
    rub_out
    for id in "$@"; do
        line="no answer"
        if [ -n "${ring[$id]:-}" ]; then
            line="${victim:+gossip ${gossip[$id]}, }etcd ${etcd[$id]}, ring ${number[$id]} (${ring[$id]:0:8}) of ${size[$id]}"
            line+=", authority ${authority[$id]}"
        fi
        if [ -t 1 ]; then
            printf '%.*s\n' "$((columns - 1))" "      ${name[$id]}: $line"
            lines_up="$((lines_up + 1))"
        elif [ "${shown[$id]:-}" != "$line" ]; then
            shown[$id]="$line"
            printf '      %s: %s\n' "${name[$id]}" "$line"
        fi
    done
}

retry() {  # Repeat a command until it succeeds. Fail after limit_s.
    local first_us="${EPOCHREALTIME/./}"
    until "$@"; do
        ! has_passed "$limit_s" "$first_us" || return 1
        sleep 0.1
    done
}

watch_once() {  # Like `sees`, and show the nodes with --verbose.
    local code=0
    sees "$@" || code=1
    [ -z "$verbose" ] || draw "${@:2}"
    return "$code"
}

watch_until() {  # The same, until it succeeds. Fail after limit_s.
    local code=0
    retry watch_once "$@" || code=1
    [ "$code" = 0 ] || draw "${@:2}"  # The views say why the wait has failed.
    lines_up=0
    return "$code"
}
