#!/usr/bin/env bash
# Builds zephyrcache-debian:local from Debian (or Ubuntu) packages. It is a minimal system with only make, Python and
# its venv module. The stand-in images are built on it.
#
#     deploy/build-base-image.sh             # keep an existing image that has these packages
#     deploy/build-base-image.sh --fresh     # build a new image
#
# This needs root, a running Docker engine and debootstrap. The image contains the certificates and the pip settings of
# this machine, so that pip uses and trusts the same servers inside. Do not publish this image.
# Its label zephyrcache.stand-in marks it, and all images that are built on it.
set -euo pipefail

IMAGE=zephyrcache-debian:local
PACKAGES=make,python3,python3-venv,ca-certificates
STAND_IN=zephyrcache.stand-in=true

say() { echo "build-base-image: $*" >&2; }
fail() { say "$*"; exit 1; }

case "${1:-}" in
    "") [ -z "$(docker images --quiet --filter "label=packages=$PACKAGES" --filter "label=$STAND_IN" "$IMAGE")" ] || exit 0 ;;
    --fresh) ;;
    *) fail "unknown argument: $1" ;;
esac
command -v debootstrap >/dev/null || fail "debootstrap is missing; run apt-get install debootstrap"
[ "$(id -u)" = 0 ] || fail "debootstrap needs root; run this script as root"

# Prints the settings of pip that name servers. The certificates have another path in the image, and other paths of this
# machine do not exist there.
pip_settings() {
    local name value
    echo "[global]"
    echo "cert = /etc/ssl/certs/ca-certificates.crt"
    for name in index-url extra-index-url trusted-host proxy default-timeout; do
        value="$(python3 -m pip config get ":env:.$name" 2>/dev/null || python3 -m pip config get "global.$name" 2>/dev/null)" || continue
        printf '%s = %s\n' "$name" "$value"
    done
}

suite="$(. /etc/os-release && echo "${VERSION_CODENAME:?}")"
# This is the mirror that apt uses on this machine.
mirror="$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' "Codename: $suite" 2>/dev/null | head -n 1)"
if [[ "$mirror" == mirror+file:* ]]; then  # A list of mirrors, as on GitHub's runners. debootstrap takes only one.
    list="${mirror#mirror+file:}"
    mirror="$(awk '/^https?:/ { print $1; exit }' "${list%/}")"
fi
root="$(mktemp -d)"
trap 'rm -rf "$root"' EXIT
say "building $IMAGE from the packages of $suite"
# Ubuntu has etcd in `universe`. Debian has no such component, and debootstrap ignores it there.
debootstrap --variant=minbase --components=main,universe --include="$PACKAGES" \
    "$suite" "$root" ${mirror:+"$mirror"} >"$root.log" 2>&1 || { tail -n 20 "$root.log" >&2; fail "debootstrap failed; its log is $root.log"; }
rm -rf "$root.log" "$root"/var/cache/apt/* "$root"/var/lib/apt/lists/* "$root"/usr/share/{doc,man,locale,info}/*
certificates="${SSL_CERT_FILE:-/etc/ssl/certs/ca-certificates.crt}"
[ ! -r "$certificates" ] || cp --dereference "$certificates" "$root/etc/ssl/certs/ca-certificates.crt"
pip_settings >"$root/etc/pip.conf"
tar --create --directory "$root" --one-file-system --exclude './proc/*' --exclude './sys/*' --exclude './dev/*' . |
    docker import --change 'CMD ["python3"]' --change "LABEL packages=$PACKAGES $STAND_IN" - "$IMAGE" >/dev/null
