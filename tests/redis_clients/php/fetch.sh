#!/bin/sh
# Unpacks PHP with phpredis, Predis, Laravel and Symfony's Semaphore into a folder, without root. `FOLDER/php FILE` then
# runs a program.
#
#     tests/redis_clients/php/fetch.sh build/php
#
# The tests need newer versions than Debian 12 and 13 have. So these come from a later suite at this machine's Debian
# mirror, together with their C library. apt verifies the signatures, and keeps its state in a temporary folder.
# The mirror has one version of each package and drops it for the next, so the list gives the lowest ones.
set -eu

SUITE=forky
PACKAGES="php-cli (>= 2:8.4), php-redis (>= 6.2), php-predis (>= 2.4),
    php-illuminate-cache (>= 12.30), php-illuminate-redis, php-illuminate-config, php-illuminate-container,
    php-symfony-semaphore (>= 7.4), php-symfony-cache"
EXTENSIONS="ctype mbstring posix igbinary redis"

mkdir -p "${1:?usage: fetch.sh FOLDER}"
folder="$(CDPATH='' cd "$1" && pwd)"
# shellcheck disable=SC2016  # apt expands it.
mirror="$(apt-get indextargets --no-release-info --format '$(REPO_URI)' | grep -m 1 '/debian/$')" ||
    { echo "This needs apt, with a Debian mirror among its sources." >&2; exit 1; }
work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
trap 'exit 130' HUP INT TERM
cd "$work"
mkdir -p lists/partial cache/archives/partial empty
touch status
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg target=Packages] $mirror $SUITE main" >sources.list
# `#clear` removes the hooks of other packages, which would write to the system's folders.
cat >apt.conf <<END
#clear APT::Update;
Dir::Etc::SourceList "$work/sources.list";
Dir::Etc::SourceParts "$work/empty";
Dir::State "$work";
Dir::State::Lists "$work/lists";
Dir::State::Status "$work/status";
Dir::Cache "$work/cache";
Acquire::GzipIndexes "false";
Acquire::Retries "3";
APT::Install-Recommends "false";
APT::Sandbox::User "$(id -un)";
END

echo "Unpacking PHP and its libraries into $1 ..." >&2
apt-get --config-file apt.conf -qq --error-on=any update
apt-get --config-file apt.conf -qq --download-only satisfy "$(echo "$PACKAGES" | tr -d '\n')"
rm -rf "$folder/php" "$folder/root"
for package in cache/archives/*.deb; do
    dpkg-deb --extract "$package" "$folder/root"
done

root="$folder/root"
find "$root/usr/share/php" -name autoload.php -exec sed -i "s|'/usr/share/php/|'$root/usr/share/php/|g" {} +
loader="$(find "$root/usr/lib" -name 'ld-linux*' -type f | head -n 1)"
{
    echo "include_path = \"$root/usr/share/php\""
    echo "extension_dir = \"$(dirname "$(find "$root/usr/lib/php" -name redis.so)")\""
    for name in $EXTENSIONS; do echo "extension = $name"; done
} >"$folder/php.ini"
cat >php <<END
#!/bin/sh
PHP_INI_SCAN_DIR='' exec "$loader" --library-path "$(dirname "$loader")" \\
    "$(find "$root/usr/bin" -name 'php[0-9]*' -type f)" -c "$folder/php.ini" "\$@"
END
chmod +x php
mv php "$folder/php"
