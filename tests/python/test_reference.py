"""The API reference is made from the docstrings. `INFINICACHE_WRITE_DOCS=1` updates it."""

import dataclasses
import inspect
import re
from collections.abc import Iterator
from typing import Any

import api
from harness import ROOT, WRITES_DOCS

PAGE = ROOT / "docs/reference/python.md"
INTRODUCTION = """# Python API

This page is generated from the package's docstrings. The [guide](../guide/python.md) has examples, and \
[its behavior](python-behavior.md) lists the exceptions."""


def prose(item: Any) -> str:
    text = re.sub(r"\n    (\w+):", r"\n- `\1`:", inspect.cleandoc(item.__doc__).replace("Args:\n", "\n"))
    return re.sub(r"\n{3,}", "\n\n", re.sub(r"(?<=.)\n *(?=[^\n-])", " ", text))


def heading(name: str, function: Any) -> str:
    parameters = [parameter for name, parameter in inspect.signature(function).parameters.items() if name != "self"]
    signature = inspect.Signature([parameter.replace(annotation=parameter.empty) for parameter in parameters])
    return f"### `{name}{signature}`"


def describe_class(name: str, cls: Any) -> Iterator[str]:
    has_constructor = inspect.isfunction(cls.__init__) and name != "AsyncClient"
    yield heading(name, cls.__init__) if has_constructor else f"### `{name}`"
    yield prose(cls)
    if has_constructor and cls.__init__.__doc__ and not dataclasses.is_dataclass(cls):
        yield prose(cls.__init__)
    for member, value in vars(cls).items():
        # The others implement a framework's interface, or repeat a method of `Client`.
        if inspect.isfunction(value) and member[0] != "_" and not (value.__doc__ or "See ").startswith("See "):
            yield "#" + heading(f"{name}.{member}", value)
            yield prose(value)


def paragraphs() -> Iterator[str]:
    yield INTRODUCTION
    for module in api.modules():
        yield from (f"## `{module.__name__}`", prose(module))
        for name in module.__all__:
            if inspect.isclass(value := getattr(module, name)):
                yield from describe_class(name, value)
            elif inspect.isfunction(value):
                yield from (heading(name, value), prose(value))


def test_reference_is_current() -> None:
    text = "\n\n".join(paragraphs()) + "\n"
    if WRITES_DOCS:
        PAGE.write_text(text)
    assert PAGE.read_text() == text, __doc__
