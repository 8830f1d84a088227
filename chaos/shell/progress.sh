# shellcheck shell=bash
# Shows the views while a script waits for them.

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
