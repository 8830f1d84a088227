"""The file of `--tokens`, and the commands that write and check it."""

import pytest

from zephyr.cli import main
from zephyr.config import Settings, parse_setting
from zephyr.errors import ConfigError
from zephyr.protocol.tokens import TOKENS_MAX, Role, TokenLine, parse_tokens, valid_tokens
from zephyr.runtime.client_security import open_tokens

SECRET = "s3cr3t/0123+456#789="  # noqa: S105
KEY = "A" * 43 + "="


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "cp1252"])
@pytest.mark.parametrize(
    "text",
    [
        "app read {0}",
        "# für uns, neu\r\n\r\n  app\tREAD   {0}  # since May, 2nd\r\n",
        "NAME ROLE SECRET\napp read-only '{0}'\napp read {0}\n",
        'name;role;secret\r\n"app";"read";"{0}";\r\n;;\r\n',
    ],
)
def test_a_file_is_read_as_people_write_it(text, encoding):
    assert parse_tokens(text.format(SECRET).encode(encoding)) == [TokenLine("app", Role.READ, SECRET)]


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("\n", "it is empty"),
        ("\n{0}", "line 2: expected the 3 fields"),
        ("my app read {0}", "found 4"),
        ("app {0} read", "one of monitor, read, write, admin"),
        ("app none {0}", "one of monitor"),
        ("app read s3cr3t", "16 to 512"),
        ("app read {0}é", "ASCII"),
        ("\x1b[0m read {0}", "a name has"),
        ("app read {0}\napp admin {0}", "line 2: the secret is the same as on line 1"),
        pytest.param("".join(f"a read {{0}}{n}\n" for n in range(TOKENS_MAX + 1)), "more than", id="too many"),
    ],
)
def test_an_error_names_the_line_and_shows_no_secret(text, words):
    with pytest.raises(ConfigError, match=words) as caught:
        parse_tokens(text.format(SECRET).encode())
    assert "s3cr3t" not in str(caught.value)


def test_the_last_token_can_be_revoked_but_no_node_starts_without_one(tmp_path):
    (tmp_path / "tokens").write_text(f"# app read {SECRET}\n")
    assert parse_tokens((tmp_path / "tokens").read_bytes()) == []
    with pytest.raises(ConfigError, match="holds no token"):
        open_tokens(Settings(tokens=str(tmp_path / "tokens")))


@pytest.mark.parametrize(
    "content", [f"app read {SECRET}", "zephyr_" + "ab" * 24, "-----BEGIN PRIVATE KEY-----\nAA", KEY]
)
def test_a_secret_in_place_of_its_path_is_not_repeated(content):
    with pytest.raises(ConfigError, match=r"^--tokens: give the path of a file, not its content$"):
        parse_setting("tokens", content)


@pytest.mark.smoke
def test_new_tokens_are_printed_or_appended(tmp_path, capsys):
    file = tmp_path / "tokens"
    assert main(["token", "new", "app", "Write", "--file", str(file)]) == 0
    file.write_text(file.read_text() + "# no line end")
    assert main(["token", "new", "app", "read", "--file", str(file)]) == 0
    assert main(["token", "new", "ann", "admin"]) == 0
    first, second, line = capsys.readouterr().out.splitlines()
    assert parse_tokens(file.read_bytes()) == [TokenLine("app", Role.WRITE, first), TokenLine("app", Role.READ, second)]
    assert parse_tokens(line.encode())[0].role is Role.ADMIN
    assert file.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize(("words", "content"), [(["a b", "read"], ""), (["app", "root"], ""), (["app", "read"], KEY)])
def test_a_mistake_leaves_the_file_as_it_is(tmp_path, words, content):
    (tmp_path / "file").write_text(content)
    assert main(["token", "new", *words, "--file", str(tmp_path / "file")]) == 64
    assert (tmp_path / "file").read_text() == content


@pytest.mark.parametrize(
    ("text", "kept"),
    [
        ("", []),
        ("app read {0}\nann admn {0}x", [("app", Role.READ)]),
        ("app admin {0}\nann read {0}", [("ann", Role.READ)]),
        ("app read {0} extra", []),
    ],
)
def test_of_an_invalid_file_only_the_valid_lines_count(text, kept):
    assert [(line.name, line.role) for line in valid_tokens(text.format(SECRET).encode())] == kept


def test_a_file_that_is_no_text_has_no_valid_part():
    with pytest.raises(ConfigError):
        valid_tokens(bytes(range(128, 256)))
