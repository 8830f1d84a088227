# shellcheck shell=bash
# What each node believes, from its /debug/views, and the states that a script waits for.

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
