# shellcheck shell=bash
# What each node believes, from its /debug/views, and the states that a script waits for.

etcd_away_s=10  # Shortest time for which etcd is unavailable.

# The last page of each node, by its container. Absent: no answer.
declare -A gossip etcd routable in_ring ring size step authority number
# The id of the node in a container. It is that of an earlier container if deploy/keep-state.yml has kept it.
declare -A node_id
victim_id=""

look() {  # Read the pages of these nodes, all at the same time.
    local id page row owners readers=()
    # shellcheck disable=SC2034  # `all` reads them by their names.
    gossip=() etcd=() routable=() in_ring=() ring=() size=() step=() authority=() number=()
    for id in "$@"; do
        { fetch --max-time "$look_max_s" --output "$work/$id" "${url[$id]}/debug/views" || rm -f "$work/$id"; } &
        readers+=($!)
    done
    wait "${readers[@]}"
    for id in "$@"; do
        [ -s "$work/$id" ] || continue
        page="$(<"$work/$id")"
        rm "$work/$id"
        # A page is one line of JSON in a fixed order: the node itself, then a row for each member, its id first.
        between "node_id[$id]" '"node": "' '"' "$page"
        between "authority[$id]" '"authority": "' '"' "$page"
        between "etcd[$id]" '"etcd": {"state": "' '"' "$page"
        between "number[$id]" '"epoch": "' '"' "$page"
        between "ring[$id]" '"digest": "' '"' "$page"
        between "step[$id]" '"step": "' '"' "$page"
        between owners '"owners": [' ']' "$page"
        size[$id]="$(($(wc -w <<<"$owners")))"
        [ -n "$victim_id" ] || continue
        row="${page#*"{\"id\": \"$victim_id\", "}"
        # shellcheck disable=SC2034  # `all` reads them by their names.
        gossip[$id]=forgotten etcd[$id]=absent routable[$id]=false in_ring[$id]=false
        [ "$row" != "$page" ] || continue
        between "gossip[$id]" '"gossip": {"state": "' '"' "$row"
        between "etcd[$id]" '"etcd": {"state": "' '"' "$row"
        between "routable[$id]" '"routable": ' ',' "$row"
        between "in_ring[$id]" '"in_ring": ' ',' "$row"
    done
}

sees() { look "${@:2}"; "$@"; }  # Read the nodes from $2 on. Succeed if the function $1 does for them.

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
        [ "${size[$id]}" = "${#nodes[@]}" ] && [ "${number[$id]}" != "${lost_number:-}" ] || return 1
        fetch --output /dev/null "${url[$id]}/readyz" || return 1
    done
}

is_back() { is_whole "$@" && tell "back in every ring, and all ready"; }

is_healed() {  # Whether the nodes have finished rebalancing.
    is_one_ring "$@" && all step settled "$@" && [[ "$(fetch "${url[$1]}/cluster/health")" = *'"copies_missing": 0,'* ]]
}

is_gone() {  # Whether no survivor uses the victim any more.
    local done=yes
    if all gossip 'dead|left|forgotten' "$@"; then tell "all know"; else done=""; fi
    if all routable false "$@"; then tell "unroutable everywhere"; else done=""; fi
    if all in_ring false "$@"; then tell "out of the ring everywhere"; else done=""; fi
    if all in_ring false "$@" && is_one_ring "$@"; then tell "digests equal"; else done=""; fi
    [ -n "$done" ]
}

is_known() {  # Whether all nodes know that etcd is unavailable, and it has been for long enough.
    all etcd unreachable "$@" && tell "all know"
    all authority gossip "$@" && tell "gossip alone confirms the ring"
    [ -n "${told[all know]:-}" ] && has_passed "$etcd_away_s" "$began_us"
}
