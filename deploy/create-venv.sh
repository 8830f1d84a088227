#!/bin/sh
# Creates a virtual environment with the first suitable interpreter, or says what to install.
#
#     deploy/create-venv.sh .venv python3 python3.15
set -eu

venv="${1:?usage: create-venv.sh FOLDER PYTHON...}"
shift
is_recent() { "$1" -c 'import sys; sys.exit(sys.version_info < (3, 14))' 2>/dev/null; }

if is_recent "$venv/bin/python" && "$venv/bin/python" -m pip --version >/dev/null 2>&1; then
    exit 0
fi
problem="Python 3.14 or later is required (tried: $*). Install it, or name it: make PYTHON=/path/to/python"
for python in "$@"; do
    is_recent "$python" || continue
    if "$python" -c 'import ensurepip, venv' 2>/dev/null; then
        # venv keeps existing links, which an earlier attempt may have pointed at another interpreter.
        [ ! -e "$venv/pyvenv.cfg" ] || rm -f "$venv/bin/python" "$venv"/bin/python3*
        exec "$python" -m venv "$venv"
    fi
    problem="$python lacks its venv module. On Debian and Ubuntu: apt-get install ${python##*/}-venv"
done
echo "$problem" >&2
exit 1
