#!/usr/bin/env bash
# Builds all images of deploy/docker-compose.yml without an image registry. It uses Debian (or Ubuntu) packages and the
# Python package index. It writes the names of the images to deploy/.env, which Compose reads.
#
#     deploy/build-local-images.sh             # keep existing images, but rebuild the node's image from the code
#     deploy/build-local-images.sh --fresh     # rebuild all images
#
# Compiling the node takes some minutes, unless the variable WHEEL names a wheel in dist/.
# The requirements are those of deploy/build-base-image.sh. Do not publish these images, for the same reason.
set -euo pipefail
cd "$(dirname "$0")/.."

PYTHON_IMAGE=zephyrcache-debian:local
ETCD_IMAGE=zephyrcache-etcd:local
ZEPHYRCACHE_IMAGE=zephyrcache:latest

say() { echo "build-local-images: $*" >&2; }
fail() { say "$*"; exit 1; }
exists() { docker image inspect "$1" >/dev/null 2>&1; }

case "${1:-}" in
    "") fresh="" ;;
    --fresh) fresh=yes ;;
    *) fail "unknown argument: $1" ;;
esac
docker info >/dev/null 2>&1 || fail "no Docker engine answers; start it, or add yourself to the group docker"

# Builds an image on the host's network, so that names and routes work as on the host.
build() {
    local image="$1" file="$2" name
    local -a arguments=(--network host --build-arg "PYTHON_IMAGE=$PYTHON_IMAGE")
    shift 2
    arguments+=("$@")
    for name in HTTP_PROXY HTTPS_PROXY NO_PROXY http_proxy https_proxy no_proxy; do
        [ -z "${!name:-}" ] || arguments+=(--build-arg "$name=${!name}")
    done
    say "building $image from $file"
    docker build --quiet ${fresh:+--no-cache} "${arguments[@]}" --tag "$image" --file "$file" . >/dev/null
}

deploy/build-base-image.sh ${fresh:+--fresh}
if [ -n "$fresh" ] || ! exists "$ETCD_IMAGE"; then build "$ETCD_IMAGE" deploy/Dockerfile.etcd; fi
build "$ZEPHYRCACHE_IMAGE" deploy/Dockerfile --build-arg "WHEEL=${WHEEL:-}"
# Each new image leaves the old one without a name. This removes old ones, except for layers that are still used.
docker image prune --force --filter "label=org.opencontainers.image.title=ZephyrCache" --filter until=24h >/dev/null

cat >deploy/.env <<END
# Written by deploy/build-local-images.sh. Remove this file to use the public images.
PYTHON_IMAGE=$PYTHON_IMAGE
ETCD_IMAGE=$ETCD_IMAGE
ZEPHYRCACHE_IMAGE=$ZEPHYRCACHE_IMAGE
END
say "done; deploy/.env has the names of the images"
