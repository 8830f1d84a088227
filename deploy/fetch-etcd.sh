#!/bin/sh
# Makes etcd and etcdctl available to the demo and the tests, without root and without starting a service.
#
#     deploy/fetch-etcd.sh .venv/bin
#
# A program that is neither on PATH nor in the given folder is unpacked there from the distribution's package (Debian
# and Ubuntu). apt uses this machine's sources and verifies their signatures, but keeps its state in a temporary folder.
# If that fails, the script says why in one line and still succeeds, because the demo and the tests run without etcd.
set -eu

SILENCE_MAX_S=10  # A mirror that is silent for this long counts as unreachable.

bin="${1:?usage: fetch-etcd.sh FOLDER}"
has() { command -v "$1" >/dev/null || [ -x "$bin/$1" ]; }
give_up() { echo "Could not fetch$packages: $*" >&2; exit 0; }
apt_get() { LC_ALL=C apt-get --config-file apt.conf -qq "$@" >>apt.log 2>&1; }
# The first error names the cause; later ones follow from it.
apt_error() { grep -m 1 -E '^(E:|W: Failed)' apt.log || tail -n 1 apt.log; }

packages=""
has etcd || packages="$packages etcd-server"
has etcdctl || packages="$packages etcd-client"
[ -n "$packages" ] || exit 0
command -v apt-get >/dev/null || give_up "this system has no apt; put etcd and etcdctl (3.4.10 or later) on PATH (macOS: brew install etcd)"

bin="$(CDPATH='' cd "$bin" && pwd)"
# On the same file system, the final rename is atomic: an interrupted run leaves no truncated program.
work="$(mktemp -d "$bin/.fetch-etcd.XXXXXX")"
trap 'rm -rf "$work"' EXIT
trap 'exit 130' HUP INT TERM
cd "$work"
mkdir -p lists/partial cache
# `#clear` removes the hooks of other packages, which would write to the system's folders.
cat >apt.conf <<END
#clear APT::Update;
Dir::State::Lists "$work/lists";
Dir::Cache "$work/cache";
Acquire::Languages "none";
Acquire::Retries "1";
Acquire::http::Timeout "$SILENCE_MAX_S";
Acquire::https::Timeout "$SILENCE_MAX_S";
END

echo "Unpacking$packages into $1 ..." >&2
apt_get update || true  # One broken source does not matter if another has the packages.
# shellcheck disable=SC2086  # One word for each package.
apt_get download $packages || give_up "$(apt_error)"
for package in ./*.deb; do
    dpkg-deb --extract "$package" . || give_up "$package cannot be unpacked"
done
if [ -e usr/bin/etcd ]; then
    # This is the newest flag that the embedded etcd needs. etcd 3.4 starts on Arm only with the variable.
    env -i ETCD_UNSUPPORTED_ARCH=arm64 usr/bin/etcd --unsafe-no-fsync --version >/dev/null 2>&1 ||
        give_up "this distribution's etcd is older than 3.4.10, or does not run here"
fi
for program in etcd etcdctl; do
    [ ! -e "usr/bin/$program" ] || mv "usr/bin/$program" "$bin/"
done
