"""Each connection example of the manual prints what its page shows. Only the port is replaced."""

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
JAVA = ("java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "--class-path", f"{ROOT}/build/java/*")
EXAMPLES = {
    "Python": ("python", "hello.py", (sys.executable,)),
    "Node.js": ("javascript", "hello.mjs", ("node",)),
    "Go": ("go", "hello.go", GO),
    "Java": ("java", "Hello.java", JAVA),
    "PHP": ("php", "hello.php", (ROOT / "build/php/php",)),
    "Ruby": ("ruby", "hello.rb", ("ruby",)),
}
"""For each heading: the language of its block, the name of its file, and the command that runs the file."""


@pytest.mark.parametrize("heading", EXAMPLES)
def test_a_connection_example_stores_its_greeting_and_prints_it(nodes, urls, tmp_path, heading):
    language, name, command = EXAMPLES[heading]
    [program], [shown] = blocks(PAGE, heading, language), blocks(PAGE, heading, "text")
    first, _, _ = nodes
    assert program.count("6379") == 1
    (tmp_path / name).write_text(program.replace("6379", str(first)))
    (tmp_path / "node_modules").symlink_to(HERE / "node/node_modules")
    done = subprocess.run([*command, tmp_path / name], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, shown), done.stderr
    with redis.from_url(urls[1]) as observer:
        assert observer.get("greeting") == f"hello from {heading}".encode()
        assert observer.ttl("greeting") > 0


def test_the_example_of_an_atomic_database_prints_what_its_page_shows(nodes):
    [program], [shown] = blocks(PAGE, "Atomic databases", "python"), blocks(PAGE, "Atomic databases", "text")
    first, _, _ = nodes
    assert subprocess.check_output([sys.executable, "-c", program.replace("6379", str(first))], text=True) == shown
