"""Conversion between dataclasses and the JSON of entities."""

import dataclasses
import json
import types
from collections.abc import Mapping
from datetime import date, datetime
from enum import Enum
from functools import cache
from typing import Any, Union, get_args, get_origin, get_type_hints

_UNIONS = (Union, getattr(types, "UnionType", Union))


def encode(value: object) -> bytes:
    return json.dumps(value, default=_plain, allow_nan=False, ensure_ascii=False, separators=(",", ":")).encode()


def _plain(value: object) -> object:
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        # An optional field without a value is absent, since a schema may refuse null.
        pairs = ((field, getattr(value, field.name)) for field in dataclasses.fields(value))
        return {field.name: v for field, v in pairs if v is not None or field.default is not None}
    if isinstance(value, Mapping):
        return dict(value)
    if isinstance(value, (set, frozenset)):
        # Equal sets must give equal requests, or a repeated idempotency key is refused.
        return sorted(value, key=encode)
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, date):
        return value.isoformat()
    raise TypeError(f"{type(value).__name__} cannot be written as JSON")


@cache
def _fields(kind: Any) -> dict[str, Any]:
    hints = get_type_hints(kind)
    return {field.name: hints[field.name] for field in dataclasses.fields(kind) if field.init}


def _expect(value: Any, kind: type) -> Any:
    if not isinstance(value, kind):
        raise TypeError(f"expected {kind.__name__}, got {type(value).__name__}")
    return value


def decode(kind: Any, value: Any) -> Any:
    """Builds dataclasses, enums, dates and containers of them, or raises a `TypeError` or a `ValueError`.

    Fields that a dataclass lacks are ignored. Values of other types, such as a `TypedDict`, are not checked.
    """
    origin, arguments = get_origin(kind) or kind, get_args(kind)
    if origin in _UNIONS:
        choices = [choice for choice in arguments if choice is not type(None)]
        return decode(choices[0], value) if len(choices) == 1 and value is not None else value
    if dataclasses.is_dataclass(origin) and isinstance(origin, type):
        fields = _fields(origin)
        return origin(**{name: decode(fields[name], v) for name, v in _expect(value, dict).items() if name in fields})
    if origin is tuple and arguments and arguments[-1] is not Ellipsis:
        if len(_expect(value, list)) != len(arguments):
            raise ValueError(f"expected {len(arguments)} elements, got {len(value)}")
        return tuple(map(decode, arguments, value, strict=True))
    if origin in (list, set, frozenset, tuple):
        return origin(decode(arguments[0] if arguments else Any, element) for element in _expect(value, list))
    if origin is dict and arguments:
        return {name: decode(arguments[1], element) for name, element in _expect(value, dict).items()}
    if origin in (date, datetime):
        return origin.fromisoformat(_expect(value, str).replace("Z", "+00:00"))
    if isinstance(origin, type) and issubclass(origin, Enum):
        return origin(value)
    return value
