#!/usr/bin/env bash
# Builds all images of deploy/docker-compose.yml without an image registry. It uses Debian (or Ubuntu) packages and the
# Python package index. It writes the names of the images to deploy/.env, which Compose reads.
#
#     deploy/build-local-images.sh             # keep existing images, but rebuild the node's image from the code
#     deploy/build-local-images.sh --fresh     # rebuild all images
#     deploy/build-local-images.sh --python    # build only the stand-in for the public Python image
#
# Compiling the node takes some minutes, unless the variable WHEEL names a wheel in dist/, or ZEPHYRCACHE_COMPILED is 0.
# The node runs on the interpreter that WHEEL_PYTHON names. Default: the public image's version, or else .python-version.
# The requirements are those of deploy/build-base-image.sh. Do not publish these images, for the same reason.
set -euo pipefail
cd "$(dirname "$0")/.."

BASE_IMAGE=zephyrcache-debian:local
PYTHON_IMAGE=zephyrcache-python:local
PROXY_IMAGE=zephyrcache-proxy:local
ETCD_IMAGE=zephyrcache-etcd:local
ZEPHYRCACHE_IMAGE=zephyrcache:latest

say() { echo "build-local-images: $*" >&2; }
fail() { say "$*"; exit 1; }
exists() { docker image inspect "$1" >/dev/null 2>&1; }

case "${1:-}" in
    "" | --python) fresh="" ;;
    --fresh) fresh=yes ;;
    *) fail "unknown argument: $1" ;;
esac
docker info >/dev/null 2>&1 || fail "no Docker engine answers; start it, or add yourself to the group docker"

# Builds an image on the host's network, so that names and routes work as on the host.
build() {
    local image="$1" base="$2" name
    local -a arguments=(--network host --build-arg "PYTHON_IMAGE=$base")
    shift 2
    for name in HTTP_PROXY HTTPS_PROXY NO_PROXY http_proxy https_proxy no_proxy; do
        [ -z "${!name:-}" ] || arguments+=(--build-arg "$name=${!name}")
    done
    say "building $image"
    docker build --quiet ${fresh:+--no-cache} "${arguments[@]}" --tag "$image" "$@" >/dev/null
}

# Builds PYTHON_IMAGE: the base image with a copy of this machine's interpreter $1, unless it has that one already.
build_python() {
    local python="$1" name prefix
    if [ "$python" -ef /usr/bin/python3 ]; then
        docker tag "$BASE_IMAGE" "$PYTHON_IMAGE"
        return
    fi
    name="$("$python" -c 'import sys; print("python%d.%d" % sys.version_info[:2])')"
    prefix="$("$python" -c 'import sys; print(sys.base_prefix)')"
    context="$(mktemp -d)"
    trap 'rm -rf "$context"' EXIT
    cp deploy/Dockerfile.python "$context/Dockerfile"
    mkdir "$context/python"
    # conda's Python brings its own libraries, and pyenv's has libpython there.
    (cd "$prefix" && shopt -s nullglob && tar --create --exclude='site-packages/*' --exclude="lib/$name/test" --mode=a+rX \
        "bin/$name" "lib/$name" lib/*.so* include/"$name"*) | tar --extract --preserve-permissions --directory "$context/python"
    ln -s "$name" "$context/python/bin/python3"
    build "$PYTHON_IMAGE" "$BASE_IMAGE" "$context"
}

python="${WHEEL_PYTHON:-$(deploy/find-python.sh 2>/dev/null || deploy/find-python.sh "$(cat .python-version)")}"
deploy/build-base-image.sh ${fresh:+--fresh}
build_python "$python"
[ "${1:-}" != --python ] || exit 0
if [ -n "$fresh" ] || ! exists "$ETCD_IMAGE"; then build "$ETCD_IMAGE" "$BASE_IMAGE" --file deploy/Dockerfile.etcd .; fi
build "$PROXY_IMAGE" "$BASE_IMAGE" deploy/proxies
build "$ZEPHYRCACHE_IMAGE" "$PYTHON_IMAGE" --build-arg "WHEEL=${WHEEL:-}" \
    --build-arg "ZEPHYRCACHE_COMPILED=${ZEPHYRCACHE_COMPILED:-}" --file deploy/Dockerfile .
# Each new image leaves the old one without a name. This removes old ones, except for layers that are still used.
docker image prune --force --filter "label=org.opencontainers.image.title=ZephyrCache" --filter until=24h >/dev/null

cat >deploy/.env <<END
# Written by deploy/build-local-images.sh. Remove this file to use the public images.
PYTHON_IMAGE=$PYTHON_IMAGE
ETCD_IMAGE=$ETCD_IMAGE
PROXY_IMAGE=$PROXY_IMAGE
ZEPHYRCACHE_IMAGE=$ZEPHYRCACHE_IMAGE
END
# The builds are quiet, so this is what shows whether the node is compiled.
say "$ZEPHYRCACHE_IMAGE has $(docker run --rm --network none "$ZEPHYRCACHE_IMAGE" --version)"
say "done; deploy/.env has the names of the images"
