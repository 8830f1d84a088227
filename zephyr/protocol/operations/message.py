"""The base classes of all messages, and the types of the fields that they share."""

from typing import Annotated, Any, Final, Self, TypeAlias, override

from msgspec import Meta, Struct, convert, to_builtins
from msgspec.structs import astuple

from zephyr.protocol.peer import Status

Fields: TypeAlias = tuple[Any, ...]
"""A message as msgpack values."""
Call: TypeAlias = tuple[Any, ...]
"""A request as (operation, arguments). Jobs compare calls by identity, which mypyc loses for tuples of fixed length."""
Answer: TypeAlias = tuple[int, Fields]
"""A reply or a refusal as (status, payload)."""

OK: Final = int(Status.OK)
"""A plain number, because looking up a member of an enumeration is slow."""

VersionField = Annotated[bytes, Meta(min_length=16, max_length=16)]
OptionalVersion = Annotated[bytes, Meta(max_length=16)]
Count = Annotated[int, Meta(ge=0)]
PartId = Annotated[int, Meta(ge=0, lt=1 << 62)]
PartIds = Annotated[bytes, Meta(max_length=1 << 20)]
"""8 bytes each."""
Rank = Annotated[int, Meta(ge=0, le=1 << 32)]


def check_versions(*versions: bytes) -> None:
    """Refuse a part of a version in an optional field whose value is stored. msgspec reports the ValueError."""
    if any(len(version) not in (0, 16) for version in versions):
        raise ValueError("not a version")


class Message(Struct, array_like=True, gc=False):
    """A request or a reply."""

    def encode(self) -> Fields:
        """Return the fields, without trailing defaults."""
        fields = astuple(self)
        defaults = type(self).__struct_defaults__
        while defaults and fields[-1] == defaults[-1]:
            fields, defaults = fields[:-1], defaults[:-1]
        return fields

    @classmethod
    def decode(cls, fields: Fields) -> Self:
        """Return the message with these fields. Raises ValidationError."""
        return convert(fields, cls, builtin_types=(bytes,))  # Otherwise msgspec reads text as bytes in base64.


class FixedMessage(Message):
    """A message without defaults that every read or write sends, and that is encoded without looking for them."""

    @override
    def encode(self) -> Fields:
        return astuple(self)


class ListMessage(Message):
    """A message whose only field is a list, and which travels as that list. It cannot grow."""

    @override
    def encode(self) -> Fields:
        return tuple(astuple(self)[0])

    @classmethod
    @override
    def decode(cls, fields: Fields) -> Self:
        return convert((fields,), cls, builtin_types=(bytes,))


class NestedMessage(Message):
    """A message without defaults whose fields hold Structs, which travel as arrays too."""

    @override
    def encode(self) -> Fields:
        return tuple(to_builtins(self, builtin_types=(bytes,)))


class Done(Message):
    """A reply without content."""
