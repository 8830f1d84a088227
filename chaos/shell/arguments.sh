# shellcheck shell=bash
# The command line of a script.

understand() {  # Parse the arguments. $1: name of the operand in the usage, or an empty text if there is none.
    local operand="$1"
    while shift && [ $# -gt 0 ]; do
        case "$1" in
            -h | --help) sed -n '2,/^[^#]/s/^# \{0,1\}//p' "$0"; exit 0 ;;
            --keep) keep=yes ;;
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
                    fail 64 "unknown argument '$1'; usage: $0 [--keep] [--limit SECONDS]${operand:+ [$operand]}"
                fi
                wanted="$1"
                ;;
        esac
    done
    [ -z "${ZEPHYR_CA:-}" ] || [ -r "$ZEPHYR_CA" ] || fail 64 "cannot read the CA file $ZEPHYR_CA"
}
