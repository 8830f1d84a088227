#!/usr/bin/env bash
# The step of deploy/Dockerfile that installs the node from the current folder into the virtual environment $1.
#
# ZEPHYRCACHE_COMPILED means what it does to setup.py. The fallback is here, because setup.py cannot cover a compiler
# that cannot be fetched, or a build that is killed for its memory. WHEEL names a wheel that saves compiling if it fits.
set -euo pipefail

bin="$1/bin"

fail() { echo "error: $*" >&2; exit 1; }
install() { "$bin/pip" install --no-cache-dir --disable-pip-version-check --no-deps --force-reinstall "$1"; }
runs() { "$bin/python" -I -c "import zephyr.runtime.runtime, zephyr.installation as this; assert this.BUILD == '$1'"; }

install_compiler() {
    local headers packages=(gcc libc6-dev)
    # The official images have Python's headers. Debian's Python has them in a package.
    headers="$("$bin/python" -c 'import sysconfig; print(sysconfig.get_path("include"))')"
    [ -e "$headers/Python.h" ] || packages+=(python3-dev)
    apt-get update -qq && apt-get install -y -qq --no-install-recommends "${packages[@]}"
}

install_compiled() {
    if [ -n "${WHEEL:-}" ] && install ./*.whl && runs compiled; then return; fi
    echo "Compiling takes some minutes. ZEPHYRCACHE_COMPILED=0 skips it." >&2
    install_compiler && ZEPHYRCACHE_COMPILED=1 install . && runs compiled
}

install_source() { ZEPHYRCACHE_COMPILED=0 install . && runs interpreted; }

read -r demand <<<"${ZEPHYRCACHE_COMPILED:-}"
case "${demand,,}" in
    0 | false | no | off) install_source ;;
    1 | true | yes | on) install_compiled || fail "compiling failed, and ZEPHYRCACHE_COMPILED demands a compiled image." ;;
    "" | auto)
        install_compiled && exit
        install_source
        echo "warning: compiling failed, so this image runs interpreted, at about half the speed." >&2
        ;;
    *) fail "ZEPHYRCACHE_COMPILED is ${demand@Q}. Use 1 to compile, 0 not to compile, or unset it to compile if possible." ;;
esac
