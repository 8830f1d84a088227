"""Laravel's unchanged cache flushes its tags, which it does with a script from 12.30 on."""

import json
import subprocess
from pathlib import Path

import pytest
import redis

pytestmark = [pytest.mark.clients, pytest.mark.nightly]
HERE = Path(__file__).resolve().parent
PHP = HERE.parents[1] / "build/php/php"


@pytest.mark.parametrize("client", ["phpredis", "predis"])
@pytest.mark.parametrize("count", [1, 30])  # With one entry, the script declares one key.
def test_a_flush_removes_the_entries_of_its_tags_and_no_others(nodes, urls, client, count):
    first, second, _ = nodes
    command = [PHP, HERE / "php/laravel_tags.php", client, str(first), str(second), str(count)]
    with redis.from_url(f"{urls[1]}/1") as observer:
        observer.config_resetstat()
        output = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False).stdout
        assert output.startswith("{"), output
        assert json.loads(output) == {"before": count, "flushed": True, "after": 0, "other": "kept"}
        assert observer.info("commandstats")["cmdstat_eval"]["failed_calls"] == 0
        assert len(observer.keys()) == 2, "only the other entry and its tag are left"
