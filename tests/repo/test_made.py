"""Modules that are made from others: here, and here they are seen to be so.

    MARRAM_WRITE_DOCS=1 python -m pytest tests/repo/test_made.py

writes them anew, from the line on that says MARK; what is above it is written by hand. So what an
asynchronous class does is written once, and threads have it, too (faces.py); and so is what a
method of a collection asks.
"""

from __future__ import annotations

import ast
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from copy import deepcopy
from textwrap import indent

import pytest

from tests.repo.faces import (
    SOURCE,
    Face,
    Method,
    classes,
    doc_of,
    method_text,
    methods,
    module,
    passed,
)

MARK = "# -- made from here on --"


# -- a client's methods ----------------------------------------------------------------------------

BY_CLIENTS = Face("block_on", "_db")
NOT_FOR_THREADS = {"source", "contains", "again", "target", "pool", "timeout_s", "__iter__"}


class Direct(ast.NodeTransformer):
    """Takes `await` away from calls. is_possible: nothing else was awaited."""

    is_possible = True

    def visit_Await(self, node: ast.Await) -> ast.AST:
        """Of self.call() and self.read() alone."""
        if not ast.unparse(node.value).startswith(("self.call(", "self.read(")):
            self.is_possible = False
        return node.value

    def visit_AsyncWith(self, node: ast.AsyncWith) -> ast.AST:
        """Waits for something else."""
        self.is_possible = False
        return node

    visit_AsyncFor = visit_AsyncFunctionDef = visit_FunctionDef = visit_AsyncWith


def by_client(method: Method) -> str:
    """If it does nothing but run calls, they are run as they are, which saves the coroutines."""
    waits = BY_CLIENTS.waits(method)
    direct = Direct()
    calls = "\n".join(ast.unparse(direct.visit(each)) for each in deepcopy(method.body[1:]))
    if not isinstance(method, ast.AsyncFunctionDef) or not direct.is_possible:
        return BY_CLIENTS.method(method)
    if not waits.startswith("return "):
        calls = f"else:\n{indent(calls, '    ')}"
    return BY_CLIENTS.method(method, f"if self._home is None:\n    {waits}\n{calls}")


def client_blocking() -> Iterator[str]:
    views = classes("api/handles/aio_views.py")
    by_hand = {method.name for method in methods(classes("api/client/sync.py")["RemoteDB"])}
    store = classes("api/client/aio.py")["AsyncRemoteDB"], views["AsyncScans"]
    yield from map(by_client, methods(*store, known=by_hand | NOT_FOR_THREADS))
    face = Face("block_on")
    yield face.whole(views["AsyncBatch"])
    for name, bases in ("AsyncSnapshot", "(Ordered)"), ("AsyncTransaction", "(Writable)"):
        yield face.begun(views[name], bases)
        above = views["_AsyncView"]
        yield from map(face.method, methods(views[name], above, known=NOT_FOR_THREADS))


# -- what programs build on a handle ---------------------------------------------------------------


def recipes_blocking() -> Iterator[str]:
    face = Face("finished")
    for method in methods(classes("api/recipes/methods.py")["AsyncRecipes"], known=["run"]):
        *imports, last = method.body[1:] or method.body
        if isinstance(last, ast.Return) and last.value is not None:
            made = [*map(ast.unparse, imports), face.given(method, ast.unparse(last.value))]
            text = face.method(method, "\n".join(made))
        else:
            text = face.method(method)  # an overload
        yield text.replace("AsyncTypedDB", "TypedDB")  # which is a mapping, and written by hand
    yield face.whole(classes("api/recipes/lock.py")["AsyncLock"], "", ["__reduce__"])
    yield face.whole(classes("api/recipes/queue.py")["AsyncQueue"], "(Generic[V])")
    yield face.whole(classes("api/recipes/jobs.py")["AsyncJob"], "(Generic[V])", ["keep"])


# -- collections -----------------------------------------------------------------------------------

KINDS = {"hash": "Hash", "list": "List", "set": "Set", "sorted": "SortedSet"}
NO_METHODS = {"hash_any", "hash_fields", "list_occurrences"}
BY_PROTOCOLS = {"contains", "count", "list_get", "list_put", "list_range"}
"""What threads have Python's own protocols for."""


def element_methods() -> Iterator[str]:
    calls = [
        each for each in module("api/handles/element_calls.py").body if isinstance(each, Method)
    ]
    for kind, name in KINDS.items():
        found = [each for each in calls if each.name.startswith(kind + "_")]
        found = [each for each in found if each.name not in NO_METHODS]
        for prefix, wait, without in ("", "", BY_PROTOCOLS), ("Async", "await ", ()):
            yield f"\n\nclass {prefix}{name}Methods(Keyed[{prefix}Run]):\n"
            yield f'    """What {prefix}{name} asks."""\n\n    __slots__ = ()\n'
            for call in found:
                method = call.name.removeprefix(kind + "_")
                if call.name not in without and method not in without:
                    yield element_method(call, method, wait)


def element_method(call: Method, name: str, wait: str) -> str:
    """A method that runs a call."""
    arguments = deepcopy(call.args)
    arguments.args[0] = ast.arg("self")
    assert isinstance(call.returns, ast.Subscript)
    returns = ast.unparse(call.returns.slice)
    head = f"{'async ' if wait else ''}def {name}({ast.unparse(arguments)}) -> {returns}"
    asked = f"{wait}self._run(calls.{call.name}({passed(call.args, 'self.key')}))"
    return method_text(head, doc_of(call), asked if returns == "None" else f"return {asked}")


# -- the files -------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("path", "parts"),
    [
        ("api/client/blocking.py", client_blocking),
        ("api/recipes/blocking.py", recipes_blocking),
        ("api/handles/element_methods.py", element_methods),
    ],
)
def test_a_made_file_says_what_its_sources_do(
    path: str, parts: Callable[[], Iterator[str]]
) -> None:
    file = SOURCE / path
    by_hand, mark, _ = file.read_text().partition(MARK)
    assert mark
    ruff = [sys.executable, "-m", "ruff", "format", "--stdin-filename", str(file), "-"]
    text = f"{by_hand}{mark}\n{''.join(parts())}"
    expected = subprocess.run(ruff, input=text, text=True, check=True, capture_output=True).stdout
    if os.environ.get("MARRAM_WRITE_DOCS"):
        file.write_text(expected)
    assert file.read_text() == expected, "run with MARRAM_WRITE_DOCS=1"
