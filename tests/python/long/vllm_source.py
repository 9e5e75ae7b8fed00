"""Finds the places in vLLM's source that may compute something from the weights only once.

The search goes by names and syntax, so it also finds harmless places, and cannot prove that there are no others.
"""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

# The directories with the code of models, layers and kernels.
_DIRECTORIES = ("model_executor/kernels", "model_executor/layers", "model_executor/models", "models", "v1/attention")
_WEIGHT_ATTRIBUTE = re.compile(r"(^|_)(weights?|bias|scales?|sinks?)($|_)|^(named_)?parameters$|^data$")
_CACHE_DECORATOR = re.compile(r"\b(cache|cached_property|lru_cache)\b")


def find_once_only(package: Path) -> dict[str, str]:
    """Returns the file of each place. A place has the form `CLASS.ATTRIBUTE`, or `FUNCTION.ATTRIBUTE`."""
    return {
        place: str(file.relative_to(package))
        for directory in _DIRECTORIES
        for file in sorted((package / directory).rglob("*.py"))
        for place in places_in(file.read_text())
    }


def places_in(source: str) -> Iterator[str]:
    """Yields the attributes that code with access to weights may set only once, or to a tensor at a new address."""
    tree = ast.parse(source)
    tested_in_file = _tested(tree)
    for owner, functions in _owners(tree):
        for function in functions.values():
            if function.name == "__init__":
                continue
            assigned = [(name, value) for name, value in _assignments(function) if _may_be_guard(name, value)]
            # `if self.x is None: self.x = ...`
            names = {name for name, _ in assigned} & _tested(function)
            # `self.is_done = True`, which another function may test.
            names |= {name for name, value in assigned if getattr(value, "value", None) is True} & tested_in_file
            names |= set(_registered_buffers(function))
            if any(_CACHE_DECORATOR.search(ast.unparse(decorator)) for decorator in function.decorator_list):
                names.add(function.name)
            if names and _reads_weights(function, functions):
                yield from (f"{owner}.{name}" for name in names)


def _owners(tree: ast.Module) -> Iterator[tuple[str, dict[str, ast.FunctionDef]]]:
    """Yields each class with its methods, and each function outside a class by itself."""
    for node in ast.walk(tree):
        if isinstance(node, ast.ClassDef):
            yield node.name, {method.name: method for method in node.body if isinstance(method, ast.FunctionDef)}
    yield from ((node.name, {node.name: node}) for node in tree.body if isinstance(node, ast.FunctionDef))


def _attribute(node: ast.AST) -> str | None:
    """Returns the name in `x.name`, or in a call such as `getattr(x, "name")`."""
    match node:
        case ast.Attribute(attr=name):
            return name
        case ast.Call(func=ast.Name(id="getattr" | "hasattr" | "setattr"), args=[_, ast.Constant(str(name)), *_]):
            return name
    return None


def _assignments(function: ast.AST) -> Iterator[tuple[str, ast.expr]]:
    """Yields the attributes that the function sets, with their values."""
    for node in ast.walk(function):
        match node:
            case (
                ast.Assign(targets=[target, *_], value=value) | ast.AnnAssign(target=target, value=ast.expr() as value)
            ):
                for part in target.elts if isinstance(target, ast.Tuple) else [target]:
                    # An entry of a dictionary counts as the dictionary.
                    if name := _attribute(part.value if isinstance(part, ast.Subscript) else part):
                        yield name, value
            case ast.Call(func=ast.Name(id="setattr"), args=[_, ast.Constant(str(name)), value]):
                yield name, value
            case ast.Call(func=ast.Attribute(ast.Attribute(attr=name), "add"), args=[value]):
                yield name, value


def _may_be_guard(name: str, value: ast.expr) -> bool:
    """Returns False for an assignment of a fixed number, or of a parameter's own values."""
    return name != "data" and not (isinstance(value, ast.Constant) and type(value.value) in (int, float))


def _tested(scope: ast.AST) -> set[str]:
    """Returns the attributes of which a condition tests whether they are set, also through a local variable."""
    variables: dict[str, str | None] = {}
    subjects: list[ast.expr] = []
    for node in ast.walk(scope):
        match node:
            case ast.Assign(targets=[ast.Name(id=variable)], value=ast.Call(func=ast.Attribute(value, "get"))):
                variables[variable] = variables.get(variable) or _attribute(value)
            case ast.Assign(targets=[ast.Name(id=variable)], value=value):
                variables[variable] = variables.get(variable) or _attribute(value)
            case ast.If(test=test) | ast.IfExp(test=test):
                subjects.extend(_subjects(test))
    names = (variables.get(node.id) if isinstance(node, ast.Name) else _attribute(node) for node in subjects)
    return {name for name in names if name}


def _subjects(test: ast.expr) -> Iterator[ast.expr]:
    """Yields each `x` in a condition that consists of `x`, `not x`, `x is None` and `key in x`."""
    match test:
        case ast.BoolOp(values=values):
            for value in values:
                yield from _subjects(value)
        case ast.UnaryOp(operand=inner) | ast.NamedExpr(value=inner):
            yield from _subjects(inner)
        case ast.Compare(left=inner, ops=[ast.Is() | ast.IsNot()]):
            yield from _subjects(inner)
        case ast.Compare(ops=[ast.In() | ast.NotIn()], comparators=[container]):
            yield container
        case _:
            yield test


def _registered_buffers(function: ast.FunctionDef) -> Iterator[str]:
    for node in ast.walk(function):
        match node:
            case ast.Call(func=ast.Attribute(attr="register_buffer"), args=[ast.Constant(str(name)), *_]):
                yield name


def _reads_weights(function: ast.FunctionDef, methods: dict[str, ast.FunctionDef]) -> bool:
    """Returns whether the function, or a method that it calls, reads a parameter or something named like one."""
    parameters = {
        name
        for method in methods.values()
        for name, value in _assignments(method)
        if isinstance(value, ast.Call) and ast.unparse(value.func).endswith("Parameter")
    }

    def read_by(reader: ast.FunctionDef) -> set[str]:
        return {name for node in ast.walk(reader) if (name := _attribute(node))}

    names = read_by(function)
    names = names.union(*(read_by(methods[name]) for name in names & methods.keys()))
    return bool(names & parameters) or any(map(_WEIGHT_ATTRIBUTE.search, names))
