"""`.ci/nightly django-suite` runs django-redis's own tests on our Django backend, unchanged, against three nodes.

The tests come from the source package of the installed version. `django_redis_plugin.py` has a reason for each that
cannot pass.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from tools.redis_nodes import redis_nodes
from tools.redis_suites import judge, source_of

PASSES_MIN = 51
PLUGIN = Path(__file__).with_name("django_redis_plugin.py")
FILES = ("tests/test_backend.py", "tests/test_cache_options.py")


def main() -> None:
    """Run the tests, and exit with 1 unless they went as expected."""
    source = source_of("django_redis")
    shutil.copy(PLUGIN, source)
    report = source / "backend.xml"
    command = [sys.executable, "-m", "pytest", "-o", "addopts=", "--noconftest", "-p", PLUGIN.stem, "-q", "-rxf"]
    command += ["-p", "no:asyncio", "--timeout=60", f"--junitxml={report}", *FILES]
    with redis_nodes(source) as nodes:
        environment = os.environ | {"SUITE_URL": ",".join(node.http for node in nodes.values())}
        done = subprocess.run(command, cwd=source, env=environment, check=False)
    sys.exit(0 if done.returncode == 0 and judge(report, PASSES_MIN) else 1)


if __name__ == "__main__":
    main()
