#!/bin/sh
# Computes the value of a key without a stampede, together with the Python client's `get_or_set`. Any HTTP client can
# do the same: after a miss, create a fill lease, compute, and then replace exactly that lease.
#
# The lease's body is a random token that you never use again. Its TTL is the time that you allow for computing, here
# 10 s, plus 300 s.
#
# If the first request gets 412, or a read finds the lease's content type, another caller is computing, so read again
# after a pause. Once X-Zephyr-Ttl is below 300, that caller's time is up, and you can take its place: PUT the lease
# again with If-Match. So that its result still counts, send its token as the body, then a space and a new random word.
#
# If the second request gets 412, read the key. If it holds a lease that begins with your token, somebody has only taken
# your place, so repeat the request with that lease's ETag. Otherwise the key has changed: discard your result.
token="zephyr-fill-$(od -An -N16 -tx1 /dev/urandom | tr -d ' ')"
tag=$(curl -si -X PUT -H 'If-None-Match: *' -H 'Content-Type: application/vnd.zephyr.fill' -d "$token" \
  'http://127.0.0.1:8080/kv/report:42?ttl=310s' | sed -n '1{/ 201 /!q;}; s/^[Ee][Tt]ag: *\(".*"\).*/\1/p')
[ -n "$tag" ] && curl -i -X PUT -H "If-Match: $tag" -H 'Content-Type: application/json' -d '{"total": 5}' \
  'http://127.0.0.1:8080/kv/report:42?ttl=10m'
