# shellcheck shell=bash
# Requests for the script's own keys. A key is known by its number, and holds its own name or a count.

prefix="zephyr-chaos-$EPOCHSECONDS-$$-$RANDOM:"
tags=300  # Key N has the hash tag N % tags, so its owners are known before it is written.
durations_file=/dev/null  # `send` adds the seconds of each request to it.

name_key() { printf -v "$1" '%s%%7B%d%%7D:%d' "$prefix" "$(($2 % tags))" "$2"; }  # Set $1 to key $2, as in a URL.

# Send the requests "METHOD NUMBER [QUERY]" of stdin to the survivors, one after the other. A node that does not answer
# ends the series. Print "METHOD NUMBER RESULT DETAIL" for each request that was tried:
#
#     ok REPLICAS       so many replicas responded, and a read found the right value
#     ok COUNT          an increment returned this
#     changed           a read found another value
#     missing CAUSE     a read found none
#     failed STATUS     it had no effect
#     unknown STATUS    a write may have had an effect
send() (
    # With relative paths, curl's configuration holds no name that would need quoting.
    [ -z "${ZEPHYR_CA:-}" ] || [ -e "$work/ca" ] || cp "$ZEPHYR_CA" "$work/ca"
    cd "$work" || exit
    configure_curl | { curl --disable --silent --fail-early --config - 2>/dev/null || true; } | read_responses
)

configure_curl() {
    local method n query key separator="" token="${ZEPHYR_TOKEN:-}"
    token="${token//\\/\\\\}"
    while read -r method n query; do
        name_key key "$n"
        printf '%s\n' "$separator" "request = $method" "max-time = $request_max_s" 'noproxy = "*"' \
            "url = ${url[${survivors[RANDOM % ${#survivors[@]}]}]}/kv/$key${query:+?$query}" \
            'dump-header = "-"' "output = body.$method.$n" \
            "write-out = \"\\nend $method $n %{http_code} %{size_request} %{time_total}\\n\""
        [ "$method" != PUT ] || printf '%s\n' "data = $key" 'header = "Content-Type: text/plain"'
        [ -z "$token" ] || printf 'header = "Authorization: Bearer %s"\n' "${token//\"/\\\"}"
        [ -z "${ZEPHYR_CA:-}" ] || echo "cacert = ca"
        separator=next
    done
}

read_responses() {
    local word first n status sent_bytes took_s responded=0 cause=unknown length=0
    while IFS=$' \r' read -r word first n status sent_bytes took_s; do
        case "${word,,}" in
            x-zephyr-replicas:) responded="${first%/*}" ;;
            x-zephyr-miss:) cause="$first" ;;
            content-length:) length="$first" ;;
            end)
                echo "$took_s" >>"$durations_file"
                print_result "$first" "$n" "$status" "$sent_bytes" "$responded" "$cause" "$length"
                responded=0 cause=unknown length=0
                ;;
        esac
    done
}

print_result() {
    local method="$1" n="$2" status="${3/000/no-response}" sent_bytes="$4" responded="$5" cause="$6" length="$7"
    local result key value=""
    case "$method $status" in
        "GET 200")
            name_key key "$n"
            [ ! -e "body.GET.$n" ] || read -r -N "${#key}" value <"body.GET.$n" || true
            if [[ "$length" != "${#key}" || "$key" != "$value"* ]]; then
                result=changed
            elif [ "$value" = "$key" ]; then
                result="ok $responded"
            else
                result="failed no-response"  # The connection ended within the body.
            fi
            ;;
        "POST 200")
            [ ! -e "body.POST.$n" ] || read -r value <"body.POST.$n" || true
            : >"body.POST.$n"  # curl leaves the file as it is if the next response ends before its body.
            if [[ "$value" =~ ^[1-9][0-9]*$ && "$length" = "${#value}" ]]; then
                result="ok $value"
            else
                result="unknown no-response"
            fi
            ;;
        "GET 404") result="missing $cause" ;;
        "GET 409") result=changed ;;  # It holds a Redis collection.
        GET* | *" 4"?? | *" 503" | *" 507") result="failed $status" ;;
        *" 20"[14]) result="ok $responded" ;;
        *) if [ "$sent_bytes" = 0 ]; then result="failed $status"; else result="unknown $status"; fi ;;
    esac
    echo "$method $n $result"
}
