#!/bin/bash
# `zephyr-probe [--ready]`, the health check of the image: `zephyr health` without the cost of starting Python.
#
# It finds the node by the same flags and variables, but reads only their plain forms. For all others, and for --config,
# it runs `zephyr health`. Either way it ends by itself, because Docker may leave a check running after its timeout.
# Docker expects the exit code 0 or 1.

LIFE_MAX_S=2.5  # Below the 3 s of the health check, and above the timeout of `zephyr health`.

ask_zephyr() {
    timeout --foreground "$LIFE_MAX_S" zephyr health "$@" || exit 1
    exit 0
}

# The flags of a node that is the first process of this container override the variables.
declare -A setting=([--http]="${ZEPHYR_HTTP:-8080}" [--host]="$ZEPHYR_HOST" [--tls-cert]="$ZEPHYR_TLS_CERT" [--config]="$ZEPHYR_CONFIG")
mapfile -d '' words </proc/1/cmdline
previous="" is_node=""
for word in "${words[@]}"; do
    if [ -n "$is_node" ]; then
        [[ "$previous" != --* ]] || setting[$previous]="$word"
        [[ "$word" != --*=* ]] || setting[${word%%=*}]="${word#*=}"
    fi
    [[ "${previous##*/} $word" != "zephyr "@(node|dev) ]] || is_node=yes
    previous="$word"
done

listener="${setting[--http]}" host="${setting[--host]}" certificate="${setting[--tls-cert]}"
[[ "$listener" != *:* ]] || host="${listener%:*}"
port="${listener##*:}" host="${host//[][]/}"
[[ "$host" != :: && "$host" != 0.0.0.0 ]] || host=127.0.0.1
case "$*" in "") path=/healthz ;; --ready) path=/readyz ;; *) ask_zephyr "$@" ;; esac
[[ -z "${setting[--config]}" && "$port" == [1-9]*([0-9]) && "$host" == +([0-9A-Za-z.:-]) && "$certificate" == ?(/*) ]] || ask_zephyr "$@"

if [ -n "$certificate" ]; then
    # No certificate is verified, so that an expired one gets no working node killed.
    [[ "$host" != *:* ]] || host="[$host]"
    client=(openssl s_client -quiet -verify_quiet -no-CAfile -no-CApath -no-CAstore -connect "$host:$port")
    command -v openssl >/dev/null || ask_zephyr "$@"
else
    # shellcheck disable=SC2016  # The inner shell expands them.
    client=(bash -c 'exec 3<>"$0" && mapfile request && printf %s "${request[@]}" >&3 && exec cat <&3' "/dev/tcp/$host/$port")
fi
response="$(exec timeout --foreground "$LIFE_MAX_S" "${client[@]}" 2>/dev/null <<<"GET $path HTTP/1.0"$'\r\nHost: localhost\r\n\r')"
[[ "$response" != *urn:zephyr:problem:tls-required* ]] || ask_zephyr "$@"
body="${response#*$'\r\n\r\n'}"
echo "${body:-no response from port $port of $host}"
[[ "$response" == "HTTP/1."?" 200 "* ]]
