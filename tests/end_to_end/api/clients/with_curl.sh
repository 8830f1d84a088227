#!/usr/bin/env bash
# curl against a node: prints "ok", or says what was wrong and exits with 1.
set -euo pipefail
node="$1" key="$1/kv/curl%2Fkey"

status() {
    local wanted="$1" got
    shift
    got="$(curl -s -o /dev/null -w '%{http_code}' "$@")"
    [ "$got" = "$wanted" ] || { echo "$*: $got, not $wanted"; exit 1; }
}

status 201 -X PUT --data-binary 'value' -H 'Content-Type: text/plain' "$key"
[ "$(curl -s "$key")" = value ]
tag="$(curl -s -D - -o /dev/null "$key" | tr -d '\r' | sed -n 's/^[Ee][Tt]ag: //p')"
status 304 -H "If-None-Match: $tag" "$key"
status 204 -X PUT --data-binary 'other' -H "If-Match: $tag" "$key"
[ "$(curl -s --compressed "$key")" = other ]
status 204 -X PUT -H 'Expect: 100-continue' --data-binary "$(head -c 100000 /dev/zero | tr '\0' x)" "$key"
status 204 -X DELETE "$key"
status 404 "$key"
echo ok
