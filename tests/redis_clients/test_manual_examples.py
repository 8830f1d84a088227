"""The programs in examples/redis/ work with real nodes. Only their ports are replaced."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
import redis

from tests.support.manual import ROOT, blocks

pytestmark = [pytest.mark.clients, pytest.mark.nightly, pytest.mark.timeout(900)]
HERE = Path(__file__).parent
PAGE = "docs/redis.md"
GO = ("go", "-C", HERE / "go", "run", "-gcflags=github.com/...=-N -l -dwarf=false")
"""With the flags of the other tests, go-redis is compiled only once."""
JAVA = ("java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "--class-path")
GREETINGS = {
    "Python": ("hello.py", (sys.executable,)),
    "Node.js": ("hello.mjs", ("node",)),
    "Go": ("hello.go", GO),
    "Java": ("Hello.java", (*JAVA, f"{ROOT}/build/java/*")),
    "PHP": ("hello.php", (ROOT / "build/php/php",)),
    "Ruby": ("hello.rb", ("ruby",)),
}
"""For each language: the name of its file, and the command that runs the file."""


def output_of(name, command, ports, folder):
    """Run an example with other ports."""
    program = (ROOT / "examples/redis" / name).read_text()
    assert all(program.count(str(shown)) == 1 for shown in ports)
    (folder / name).write_text(re.sub(r"\d+", lambda number: str(ports.get(int(number[0]), number[0])), program))
    (folder / "node_modules").symlink_to(HERE / "node/node_modules")
    done = subprocess.run([*command, folder / name], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.parametrize("language", GREETINGS)
def test_a_connection_example_stores_its_greeting_and_prints_it(nodes, urls, tmp_path, language):
    first, _, _ = nodes
    assert f"hello from {language}" in output_of(*GREETINGS[language], {6379: first}, tmp_path)
    with redis.from_url(urls[1]) as observer:
        assert observer.get("greeting") == f"hello from {language}".encode()
        assert observer.ttl("greeting") > 0


def test_the_example_of_lettuces_cluster_client_stores_its_greeting(cluster_nodes, tmp_path):
    first, second, _ = cluster_nodes  # These ports take cluster clients too.
    java = (*JAVA, f"{ROOT}/build/java/*")
    assert output_of("LettuceCluster.java", java, {7379: first, 7380: second}, tmp_path) == "hello from Lettuce\n"


def test_the_example_of_redisson_takes_its_lock_and_one_permit(nodes, urls, tmp_path):
    first, _, _ = nodes
    java = (*JAVA, f"{ROOT}/build/redisson/*")
    assert output_of("RedissonLocks.java", java, {6379: first}, tmp_path) == "true\n[true, false]\n"


def test_the_example_of_an_atomic_database_prints_what_its_page_shows(nodes):
    [program], [shown] = blocks(PAGE, "Atomic databases", "python"), blocks(PAGE, "Atomic databases", "text")
    first, _, _ = nodes
    assert subprocess.check_output([sys.executable, "-c", program.replace("6379", str(first))], text=True) == shown
