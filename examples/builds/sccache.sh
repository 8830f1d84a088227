# shellcheck shell=sh
# Source this file to give sccache a remote cache. It needs a Redis port, because its WebDAV backend does not work here.
# sccache's server reads the variables only when it starts, so run `sccache --stop-server` after changing them.
export SCCACHE_REDIS_ENDPOINT=redis://cache:6379 SCCACHE_REDIS_PASSWORD=SECRET SCCACHE_REDIS_KEY_PREFIX=sccache
