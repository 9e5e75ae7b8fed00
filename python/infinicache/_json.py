"""Walks large JSON objects without building them. `json.loads` can take 25 times the memory of its input."""

from __future__ import annotations

import codecs
import dataclasses
import json
import re
from collections.abc import Iterator
from typing import Any

# The longest name or value that is decoded. A tensor's entry in a header has about 100 bytes.
MAX_DECODED_BYTES = 1 << 20
# The strings and brackets within one value, which bound the time to skip it. An index has two for each tensor.
MAX_TOKENS = 4_000_000

_SPACE = re.compile(rb"[ \t\r\n]*")
_TOKEN = re.compile(rb'["{}\[\]]')
_SCALAR = re.compile(rb"[-+.\w]+")
# The matcher keeps state for each repetition of a group, so a string with many escapes is matched in pieces.
_STRING_PIECE = re.compile(rb'[^"\\]*(?:\\.[^"\\]*){0,1000}')
# Nearly all members have an ASCII name, a string or a flat object, and a comma. One match is much faster for them.
_USUAL_MEMBER = re.compile(
    rb'"([ !#-\[\]-~]{0,1000})": ?("[^"\\]*"|\{[^"{}]*(?:"[^"\\]*"[^"{}]*){0,8}\}),' + _SPACE.pattern
)


def _unique(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    if len(members := dict(pairs)) < len(pairs):
        raise ValueError("a name occurs twice")
    return members


_DECODER = json.JSONDecoder(object_pairs_hook=_unique)


@dataclasses.dataclass(slots=True)
class Value:
    """The JSON value at `text[start:end]` of the file `path`. Its methods raise ValueError if it is invalid."""

    path: str
    text: bytes | bytearray
    start: int
    end: int

    def decode(self) -> Any:
        """Returns the value, which must be small."""
        if self.end - self.start > MAX_DECODED_BYTES:
            raise self._invalid(self.start, f"a value is longer than the limit of {MAX_DECODED_BYTES} bytes")
        try:
            return _DECODER.decode(self.text[self.start : self.end].decode())
        except (ValueError, RecursionError) as error:
            raise self._invalid(self.start, str(error)) from error

    def members(self) -> Iterator[tuple[str, Value]]:
        """Yields the members of an object. Of their values, it checks only that strings and brackets end."""
        at = self.start + (len(codecs.BOM_UTF8) if self.text.startswith(codecs.BOM_UTF8, self.start) else 0)
        at = self._expect(b"{", at)
        has_more = not self._has(b"}", at)
        while has_more:
            if usual := _USUAL_MEMBER.match(self.text, at, self.end):
                yield usual[1].decode(), Value(self.path, self.text, *usual.span(2))
                at = usual.end()
                continue
            self._expect(b'"', at)
            name = self._value(at)
            value = self._value(self._expect(b":", name.end))
            yield name.decode(), value
            at = self._skip(_SPACE, value.end)
            if has_more := self._has(b",", at):
                at = self._skip(_SPACE, at + 1)
        if self._expect(b"}", at) != self.end:
            raise self._invalid(at, "text follows the object")

    def _value(self, start: int) -> Value:
        if not self._has((b'"', b"{", b"["), start):
            return Value(self.path, self.text, start, self._skip(_SCALAR, start))
        at = start
        depth = 0
        for _ in range(MAX_TOKENS):
            if not (token := _TOKEN.search(self.text, at, self.end)):
                raise self._invalid(start, "a value does not end")
            at = token.end()
            if token[0] == b'"':
                at = self._string_end(at)
            else:
                depth += 1 if token[0] in b"{[" else -1
            if depth == 0:
                return Value(self.path, self.text, start, at)
        raise self._invalid(start, f"a value has more than the limit of {MAX_TOKENS} strings and brackets")

    def _string_end(self, at: int) -> int:
        while not self._has(b'"', end := self._skip(_STRING_PIECE, at)):
            if end == at:
                raise self._invalid(at, "a string does not end")
            at = end
        return end + 1

    def _has(self, symbol: bytes | tuple[bytes, ...], at: int) -> bool:
        return self.text.startswith(symbol, at, self.end)

    def _skip(self, pattern: re.Pattern[bytes], at: int) -> int:
        if not (match := pattern.match(self.text, at, self.end)):
            raise self._invalid(at, "expected a value")
        return match.end()

    def _expect(self, symbol: bytes, at: int) -> int:
        """Returns the position after `symbol` and the white space around it."""
        at = self._skip(_SPACE, at)
        if not self._has(symbol, at):
            raise self._invalid(at, f"expected {symbol.decode()}")
        return self._skip(_SPACE, at + 1)

    def _invalid(self, at: int, problem: str) -> ValueError:
        return ValueError(f"{self.path}: invalid JSON at byte {at}: {problem}")
