# shellcheck shell=sh
# Source this file to give ccache a remote cache.
export CCACHE_REMOTE_STORAGE="http://default:SECRET@cache:8080/kv/ccache"
