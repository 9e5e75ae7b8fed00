"""Describes the package's public API as lines of text, and compares it with the lines of a release."""

import dataclasses
import importlib
import inspect
import os
import pkgutil
import sys
from collections.abc import Iterator
from inspect import Parameter, Signature
from typing import Any
from unittest import mock

import pytest
import tomllib
from harness import ROOT

import infinicache

VARIADIC = Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD
POSITIONAL = Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD
NAMED = Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY


def modules() -> list[Any]:
    """Returns the public modules."""
    names = [module.name for module in pkgutil.iter_modules(infinicache.__path__) if not module.name.startswith("_")]
    with pytest.MonkeyPatch.context() as patch:
        # Only the long tests have it, and signatures do not need it.
        patch.setitem(sys.modules, "transformers", mock.Mock(TrainerCallback=object))
        importlib.import_module("infinicache.transformers")
    return [infinicache, *(importlib.import_module(f"infinicache.{name}") for name in names)]


def describe() -> Iterator[str]:
    """Yields a line for each public item, except the exceptions, which need a cache."""
    for module in modules():
        yield f"module {module.__name__}"
        for name in module.__all__:
            yield f"export {module.__name__}.{name}"
            value = getattr(module, name)
            if inspect.isclass(value):
                yield from _describe_class(f"{module.__name__}.{name}", value)
            elif inspect.isfunction(value):
                yield _describe_function(f"{module.__name__}.{name}", value)

    with mock.patch.object(os, "environ", mock.Mock(wraps={})) as environment:
        infinicache.Client()
    yield from (f"variable {call.args[0]}" for call in environment.get.call_args_list)

    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    yield from (f"extra {name}" for name in project["optional-dependencies"])
    for group, entries in project["entry-points"].items():
        yield from (f"entry-point {group} {name} {target}" for name, target in entries.items())


def _describe_class(name: str, cls: type) -> Iterator[str]:
    yield f"class {name}"
    own = [base for base in cls.__mro__ if base.__module__.startswith("infinicache")]
    for base in cls.__mro__:
        if base is str or (base not in own and base.__module__.startswith(("torch", "fsspec"))):
            yield f"base {name} {base.__name__}"
    fields = [field.name for field in dataclasses.fields(cls)] if dataclasses.is_dataclass(cls) else []
    yield from (f"field {name}.{field}" for field in fields)
    for member in sorted({member for base in own for member in vars(base)} - set(fields)):
        if member == "__init__" or not member.startswith("_"):
            value = getattr(cls, member)
            yield _describe_function(f"{name}.{member}", value) if callable(value) else f"field {name}.{member}"


def _kind(function: Any) -> str:
    if inspect.isasyncgenfunction(function):
        return "async-generator"
    if inspect.iscoroutinefunction(function):
        return "coroutine"
    return "classmethod" if inspect.ismethod(function) else "function"


def _describe_function(name: str, function: Any) -> str:
    parameters = inspect.signature(function).parameters.values()
    signature = Signature([parameter.replace(annotation=Parameter.empty) for parameter in parameters])
    return f"{_kind(function)} {name}{signature}"


def parse_signature(parameters: str) -> Signature:
    return inspect.signature(eval(f"lambda {parameters}: None"))


def is_compatible(old: Signature, new: Signature) -> bool:
    """Returns whether each call that `old` accepts has the same meaning with `new`."""
    remaining = dict(new.parameters)
    for position, before in enumerate(old.parameters.values()):
        if before.kind in VARIADIC:
            if before.kind not in [after.kind for after in new.parameters.values()]:
                return False
            continue
        after = remaining.pop(before.name, None)
        if after is None or (before.kind in NAMED and after.kind not in NAMED):
            return False
        if before.kind in POSITIONAL:
            if after.kind not in POSITIONAL or list(new.parameters).index(after.name) != position:
                return False
        if before.default is not Parameter.empty and before.default != after.default:
            return False
    return all(added.kind in VARIADIC or added.default is not Parameter.empty for added in remaining.values())


def still_holds(line: str, current: list[str]) -> bool:
    """Returns whether a release's line is true of the package, whose own lines are `current`."""
    if "(" not in line:
        return line in current
    kind, _, declaration = line.partition(" ")
    name, _, parameters = declaration.removesuffix(")").partition("(")
    try:
        # By name, because a method may be inherited now.
        function = pkgutil.resolve_name(name)
    except AttributeError:
        return False
    return _kind(function) == kind and is_compatible(parse_signature(parameters), inspect.signature(function))
