"""The parts of a Redis session own their state."""

import ast
from pathlib import Path

import zephyr.api.resp

FOLDER = Path(zephyr.api.resp.__file__).parent
PARTS = {
    "session.py": ["RedisSession"],
    "barrier.py": ["BarrierState"],
    "client_info.py": ["ClientInfo"],
    "link.py": ["Link"],
    "queued.py": ["MultiState", "Transaction"],
    "server_port.py": ["ServerPort"],
    "subscriber.py": ["Subscriber"],
    "tracking.py": ["Tracker", "Tracking"],
    "window.py": ["SlidingWindow"],
}
OTHER_OBJECTS = {"self", "caller", "part", "request", "self.tracked_read", "share"}
"""These are no parts, but some of their fields have the same names."""


def assigned_fields(tree):
    """Yield each attribute that is assigned or deleted, itself or in one of its items."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Attribute | ast.Subscript) and not isinstance(node.ctx, ast.Load):
            field = node.value if isinstance(node, ast.Subscript) else node
            if isinstance(field, ast.Attribute):
                yield field


def test_no_other_file_assigns_to_the_fields_of_a_session_or_of_its_parts():
    trees = {str(path.relative_to(FOLDER)): ast.parse(path.read_text()) for path in FOLDER.rglob("*.py")}
    homes = {}
    for file, names in PARTS.items():
        classes = {node.name: node for node in trees[file].body if isinstance(node, ast.ClassDef)}
        for field in (field for name in names for field in assigned_fields(classes[name])):
            if ast.unparse(field.value) == "self":
                homes.setdefault(field.attr, set()).add(file)
    foreign = {
        f"{file}: {ast.unparse(field)}"
        for file, tree in trees.items()
        for field in assigned_fields(tree)
        if file not in homes.get(field.attr, {file}) and ast.unparse(field.value) not in OTHER_OBJECTS
    }
    assert foreign == set()
