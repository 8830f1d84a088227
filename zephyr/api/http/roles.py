"""The role that each HTTP route needs. A route that is not listed here is refused for everybody."""

from __future__ import annotations

from typing import Final

from zephyr.api import errors
from zephyr.api.errors import RefusedError
from zephyr.compat.routes import RELEASE_PATH
from zephyr.protocol.tokens import Role

KEY_ROUTE: Final = "/kv/{key}"
_PATHS: Final = {
    ("GET", Role.NONE): ("/healthz", "/readyz"),
    ("GET", Role.MONITOR): (
        "/", "/livez", "/info", "/metrics", "/openapi.json", "/cluster/health", "/cluster/plan", "/cluster/upgrade",
        "/debug", "/debug/cluster", "/debug/views", "/debug/ring", "/debug/timeline", "/debug/events",
        "/debug/certificate/{id}", "/debug/cluster/certificate/{id}", "/debug/history",
    ),
    ("GET", Role.READ): (
        KEY_ROUTE, "/scan", "/debug/hotkeys", "/debug/keys", "/debug/value", "/debug/prefixes",
        "/cluster/explain/{key}",
    ),
    ("POST", Role.READ): ("/batch",),  # The command layer checks each of its operations.
    ("PUT", Role.WRITE): (KEY_ROUTE,),
    ("POST", Role.WRITE): (KEY_ROUTE,),
    ("PATCH", Role.WRITE): (KEY_ROUTE,),
    ("DELETE", Role.WRITE): (KEY_ROUTE, "/kv/"),
    ("POST", Role.ADMIN): (
        "/cluster/upgrade", "/cluster/stop", "/cluster/evict/{id}", "/cluster/drain/{id}", RELEASE_PATH,
    ),
    ("DELETE", Role.ADMIN): ("/cluster/drain/{id}",),
}  # fmt: skip
ROUTE_ROLES: Final = {(method, path): role for (method, role), paths in _PATHS.items() for path in paths}
PROBE_PATHS: Final = frozenset(path.encode() for path in _PATHS["GET", Role.NONE])
KEY_NAMES_ROLE: Final = Role.READ
"""Admin endpoints leave out the names of keys for lower roles."""


def role_of(method: str, route: str) -> Role:
    """Return the role for a route, which is spelled as in OpenAPI. Raises `RefusedError` if it has none."""
    role = ROUTE_ROLES.get(("GET" if method == "HEAD" else method, route))
    if role is None:
        raise RefusedError(errors.FORBIDDEN, "no role allows this request")
    return role
