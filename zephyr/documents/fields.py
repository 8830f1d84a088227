"""The types of single fields.

A node's own document is complete. In one that another node passes on, a field has one of three forms:

    Reported[int]      null if the peer left it out, as an older release does, or sent another type
    NotRequired[int]   missing, because it is not passed on
    a list or object   always there, if need be without content
"""

from typing import TYPE_CHECKING, Annotated, TypeAlias, TypeVar

from msgspec import Meta

from zephyr.config import NODE_ID_PATTERN

_Value = TypeVar("_Value")

if TYPE_CHECKING:  # Readers must expect null, while the schema describes a node's own document.
    Reported: TypeAlias = _Value | None
else:
    Reported = Annotated[_Value, "reported"]

Id: TypeAlias = Annotated[str, Meta(pattern=f"^{NODE_ID_PATTERN.pattern}$")]
Share: TypeAlias = Annotated[float, Meta(ge=0, le=1)]
