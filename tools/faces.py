"""Convert an asynchronous class into its face for threads, as source text.

A face is a class that wraps the asynchronous object and has the same methods in a blocking form.
This module decides what becomes of each method's name, signature, docstring and body.

Not here: which files are generated, and from what (generate.py).
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterable, Iterator
from itertools import pairwise
from pathlib import Path
from textwrap import indent

SOURCE = Path(__file__).parents[1] / "src" / "marram"

Method = ast.FunctionDef | ast.AsyncFunctionDef
NAMES = {
    "__aenter__": "__enter__",
    "__aexit__": "__exit__",
    "__aiter__": "__iter__",
    "__anext__": "__next__",
}
RESULTS = {
    "AsyncBatch": ("RemoteBatch", "RemoteBatch"),
    "AsyncJob": ("Job", "Job"),
    "AsyncLock": ("Lock", "Lock"),
    "AsyncQueue": ("Queue", "Queue"),
    "AsyncSnapshot": ("RemoteSnapshot", "RemoteSnapshot"),
    "AsyncTransaction": ("RemoteTransaction", "RemoteTransaction"),
    "Lists": ("Iterator[list[Pair]]", "each"),
    "Rows": ("Iterator[Pair]", "rows"),
}
"""For an asynchronous result type: the type that threads get, and what converts to it."""


def module(path: str) -> ast.Module:
    """Parse a file of the package."""
    return ast.parse((SOURCE / path).read_text())


def classes(path: str) -> dict[str, ast.ClassDef]:
    """Return the classes of a file, by name."""
    return {node.name: node for node in module(path).body if isinstance(node, ast.ClassDef)}


def methods(*sources: ast.ClassDef, known: Iterable[str] = ()) -> Iterator[Method]:
    """Yield the public and special methods of some classes, except those named in `known`."""
    taken = {"__init__", *known}
    for source in sources:  # a method hides one of the same name in a later class
        found = [each for each in source.body if isinstance(each, Method)]
        for method in found:
            is_hidden = method.name.startswith("_") and not method.name.startswith("__")
            if not is_hidden and NAMES.get(method.name, method.name) not in taken:
                yield method
        taken |= {method.name for method in found}


def doc_of(node: ast.ClassDef | Method) -> str:
    """Return the docstring of a class or method, adapted for threads."""
    return for_threads(ast.get_docstring(node, clean=False) or "")


def for_threads(doc: str) -> str:
    """Turn `async with` and `async for` in a docstring into `with` and `for`."""
    return doc.replace("async ", "")


def passed(arguments: ast.arguments, first: str = "") -> str:
    """Return the argument list that passes all parameters on. first: passed in place of self."""
    given = [first] if first else []
    given += [each.arg for each in arguments.args[1:]]
    given += [f"*{arguments.vararg.arg}"] if arguments.vararg else []
    return ", ".join(given + [f"{each.arg}={each.arg}" for each in arguments.kwonlyargs])


def method_text(head: str, doc: str, body: str, decorators: Iterable[str] = ()) -> str:
    """Return the text of a method, indented for a class body."""
    lines = [*(f"@{each}" for each in decorators), f"{head}:"]
    lines += [f'    """{doc}"""'] if doc else []
    return "\n" + indent("\n".join(lines) + "\n", "    ") + indent(body + "\n", " " * 8)


def use_of(source: ast.ClassDef) -> str:
    """Return the sentence that says how to get an instance: the docstring of __init__()."""
    for method in source.body:
        if isinstance(method, ast.FunctionDef) and method.name == "__init__":
            return doc_of(method).partition(". ")[0].removesuffix(".") + "."
    return f"Use {source.name.removeprefix('Async').lower()}() of a handle."


def attributes(source: ast.ClassDef) -> Iterator[tuple[str, str, str]]:
    """Yield (name, type, docstring) for each attribute that has a docstring."""
    for method in source.body:
        if isinstance(method, ast.FunctionDef) and method.name == "__init__":
            for node, after in pairwise(method.body):
                if isinstance(node, ast.AnnAssign) and isinstance(after, ast.Expr):
                    name = ast.unparse(node.target).removeprefix("self.")
                    yield name, ast.unparse(node.annotation), ast.literal_eval(after.value)


class Face:
    """Generates blocking methods.

    wait: the name of the function that runs an awaitable to its end.
    waited: the name of the attribute that refers to the asynchronous object.
    """

    def __init__(self, wait: str, waited: str = "_waited") -> None:
        self.wait = wait
        self.waited = waited

    def whole(self, source: ast.ClassDef, bases: str = "", known: Iterable[str] = ()) -> str:
        """Return the whole face of a class. known: methods to leave out."""
        return self.head(source, bases) + "".join(map(self.method, methods(source, known=known)))

    def head(self, source: ast.ClassDef, bases: str = "") -> str:
        """Return the start of a face: the class line, __init__(), and the attributes."""
        name, _ = RESULTS[source.name]
        own = f"self.{self.waited}"
        parameter = "[V]" if "Generic[V]" in map(ast.unparse, source.bases) else ""
        head = f"def __init__(self, waited: {source.name}{parameter}) -> None"
        text = f'\n\nclass {name}{bases}:\n    """{doc_of(source)}"""\n\n'
        text += f'    __slots__ = ("{self.waited}",)\n'
        text += method_text(head, use_of(source), f"{own} = waited")
        for attribute, type_, doc in attributes(source):
            head = f"def {attribute}(self) -> {type_}"
            text += method_text(head, for_threads(doc), f"return {own}.{attribute}", ["property"])
        return text

    def method(self, method: Method, body: str = "") -> str:
        """Return one blocking method. body: replaces the default, which is waits()."""
        name = NAMES.get(method.name, method.name)
        decorators = {ast.unparse(each) for each in method.decorator_list} - {"abstractmethod"}
        if name == "position":
            decorators = {"property"}
        if "overload" in decorators:
            body = "..."
        returns, _ = result_of(method)
        head = f"def {name}({ast.unparse(method.args)}) -> {returns}"
        return method_text(head, doc_of(method), body or self.waits(method), decorators)

    def waits(self, method: Method) -> str:
        """Return a body that calls the asynchronous method and waits for its result."""
        own = f"self.{self.waited}"
        if ast.unparse(method.body) == "return self":
            return "return self"
        if method.name == "__repr__":
            return f'return repr({own}).replace("Async", "", 1)'
        asked = f"{own}.{method.name}"
        if "property" not in map(ast.unparse, method.decorator_list):
            asked += f"({passed(method.args)})"
        if isinstance(method, ast.AsyncFunctionDef) or is_opening(method):
            asked = f"{self.wait}({asked})"
        return self.given(method, asked)

    def given(self, method: Method, found: str) -> str:
        """Return the statements that return the expression `found`, converted for threads."""
        returns, make = result_of(method)
        if returns == "Self":
            return f"{found}\nreturn self"
        if make and returns.endswith(" | None"):
            return f"found = {found}\nreturn None if found is None else {make}(found)"
        found = f"{make}({found})" if make else found
        return found if returns == "None" else f"return {found}"


def is_opening(method: Method) -> bool:
    """Return whether a method returns an Opening, which a thread has to wait for too."""
    return ast.unparse(method.returns or ast.Constant(None)).startswith("Opening[")


def result_of(method: Method) -> tuple[str, str]:
    """Return the blocking method's result type, and what converts the result to it, or ""."""
    returns = ast.unparse(method.returns or ast.Constant(None))
    if is_opening(method):
        returns = returns.removeprefix("Opening[").removesuffix("]")
    name = re.match(r"\w+", returns)[0]  # type: ignore[index]  # each begins with one
    given, make = RESULTS.get(name, (name, ""))
    return given + returns.removeprefix(name), make
