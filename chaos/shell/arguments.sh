# shellcheck shell=bash
# The command line of a script.

limit_s=60  # Longest wait for each state of the cluster.
wanted="" keep="" verbose=""

show_help() {
    sed -n '2,/^[^#]/s/^# \{0,1\}//p' "$0"
    echo "
It writes keys of its own, sends requests during the fault, reads the keys back, removes them, and gives a verdict.
Exit codes: 0 no check failed, 1 the cluster did not recover as it should, 2 no cluster is available,
3 a key was lost or changed against the guarantees, 64 wrong usage, 130 Ctrl-C."
}

understand() {  # Parse the arguments. $1: name of the operand in the usage, or an empty text if there is none.
    local operand="$1"
    while shift && [ $# -gt 0 ]; do
        case "$1" in
            -h | --help) show_help; exit 0 ;;
            --keep) keep=yes ;;
            -v | --verbose) verbose=yes ;;
            --token | --ca)
                [ -n "${2:-}" ] || fail 64 "$1 needs a value"
                if [ "$1" = --ca ]; then export ZEPHYR_CA="$2"; else export ZEPHYR_TOKEN="$2"; fi
                shift
                ;;
            --token=*) export ZEPHYR_TOKEN="${1#*=}" ;;
            --ca=*) export ZEPHYR_CA="${1#*=}" ;;
            --limit)
                [[ "${2:-}" =~ ^[1-9][0-9]{0,3}$ ]] || fail 64 "--limit takes a number of seconds from 1 to 9999, not '${2:-}'"
                limit_s="$2"
                shift
                ;;
            *)
                if [[ "$1" = -* || -z "$1" || -z "$operand" || -n "$wanted" ]]; then
                    fail 64 "unknown argument '$1'; usage: $0 [--keep] [--limit SECONDS] [--verbose]${operand:+ [$operand]}"
                fi
                wanted="$1"
                ;;
        esac
    done
    [ -z "${ZEPHYR_CA:-}" ] || [ -r "$ZEPHYR_CA" ] || fail 64 "cannot read the CA file $ZEPHYR_CA"
    ZEPHYR_TOKEN="${ZEPHYR_TOKEN:+${ZEPHYR_TOKEN%$'\r'}}"  # From a file with the line ends of Windows.
    [[ "$ZEPHYR_TOKEN" != *[[:cntrl:]]* ]] || fail 64 "the token must be one line of text"
}
