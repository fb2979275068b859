"""Generate the modules of marram that repeat other modules in another form.

    python tools/generate.py            rewrite the generated modules
    python tools/generate.py --check    only list those that are out of date; exit status 1 if any

A method is written once, and its copies for threads or for asyncio are generated. They are
committed as ordinary source, so that editors, type checkers and help() see real signatures.

    generated, below src/marram/api/    from
    client/blocking.py                  client/key_methods.py, client/aio.py, handles/aio_views.py
    embedded/aio_key_methods.py         embedded/db.py, for the methods of client/key_methods.py
    recipes/blocking.py                 the asynchronous classes in recipes/
    recipes/typed.py                    recipes/aio_typed.py
    handles/element_methods.py          handles/element_calls.py

In each file, the part below the line MARK is generated, and the part above it is written by hand.
Imports that a key method needs are added to that part automatically.

Not here: how one method is converted (faces.py).
"""

from __future__ import annotations

import argparse
import ast
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from copy import deepcopy
from textwrap import indent

from faces import (
    SOURCE,
    Face,
    Method,
    classes,
    doc_of,
    method_text,
    methods,
    module,
    passed,
    result_of,
)

MARK = "# -- generated from here on --"
KEY_METHODS = "api/client/key_methods.py"
EMBEDDED = "api/embedded/db.py"


# -- a client's methods ----------------------------------------------------------------------------

BY_CLIENTS = Face("block_on", "_db")
NOT_FOR_THREADS = {"contains", "load", "target", "pool", "timeout_s", "__iter__"}


class Direct(ast.NodeTransformer):
    """Removes `await` from _send() and _send_read(), which RemoteDB has in a blocking form.

    is_possible: the method waits for nothing else, so the result is valid code for a thread.
    """

    is_possible = True

    def visit_Await(self, node: ast.Await) -> ast.AST:
        """Return the awaited expression."""
        if not ast.unparse(node.value).startswith(("self._send(", "self._send_read(")):
            self.is_possible = False
        return node.value

    def visit_AsyncWith(self, node: ast.AST) -> ast.AST:
        """Give up: this waits for something else."""
        self.is_possible = False
        return node

    visit_AsyncFor = visit_AsyncFunctionDef = visit_AsyncWith


def by_client(method: Method) -> str:
    """Return a method of RemoteDB.

    If the asynchronous method only runs calls, its body is copied, which saves the coroutines. The
    copy is for marram's servers: a handle on etcd has no `_home`, and takes the general path.
    """
    waits = BY_CLIENTS.waits(method)
    direct = Direct()
    calls = "\n".join(ast.unparse(direct.visit(each)) for each in deepcopy(method.body[1:]))
    if not isinstance(method, ast.AsyncFunctionDef) or not direct.is_possible:
        return BY_CLIENTS.method(method)
    if not waits.startswith("return "):
        calls = f"else:\n{indent(calls, '    ')}"
    return BY_CLIENTS.method(method, f"if self._home is None:\n    {waits}\n{calls}")


def client_blocking() -> Iterator[str]:
    """Yield RemoteDB's methods, and its batch, snapshot and transaction."""
    views = classes("api/handles/aio_views.py")
    by_hand = {method.name for method in methods(classes("api/client/sync.py")["RemoteDB"])}
    key_methods = classes(KEY_METHODS)["AsyncKeyMethods"]
    store = classes("api/client/aio.py")["AsyncRemoteDB"], key_methods, views["AsyncScans"]
    yield from map(by_client, methods(*store, known=by_hand | NOT_FOR_THREADS))
    face = Face("block_on")
    yield face.whole(views["AsyncBatch"])
    for name, bases in ("AsyncSnapshot", "(Ordered)"), ("AsyncTransaction", "(Writable)"):
        yield face.head(views[name], bases)
        above = views["_AsyncView"]
        yield from map(face.method, methods(views[name], above, known=NOT_FOR_THREADS))


# -- the embedded store's key methods --------------------------------------------------------------


ONLY_READ = {"ttl"}  # the others wait for an exclusive transaction


def embedded_key_methods() -> Iterator[str]:
    """Yield AsyncDB's form of each key method that the client has."""
    own = {method.name: method for method in methods(classes(EMBEDDED)["DB"])}
    for declared in methods(classes(KEY_METHODS)["AsyncKeyMethods"]):
        method = own.get(declared.name)
        if method is None or passed(method.args) != passed(declared.args):
            sys.exit(f"DB in {EMBEDDED} lacks {declared.name}({passed(declared.args)})")
        returns, _ = result_of(method)
        head = f"async def {method.name}({ast.unparse(method.args)}) -> {returns}"
        run = "_run" if method.name in ONLY_READ else "_write"
        asked = f"await self.{run}({passed(method.args, f'self._db.{method.name}')})"
        yield method_text(head, doc_of(method), asked if returns == "None" else f"return {asked}")


# -- recipes ---------------------------------------------------------------------------------------


def recipes_blocking() -> Iterator[str]:
    """Yield the methods that return recipes, and Lock, Queue and Job."""
    face = Face("steps.finished")
    for method in methods(classes("api/recipes/methods.py")["AsyncRecipes"], known=["run"]):
        *imports, last = method.body[1:] or method.body
        if isinstance(last, ast.Return) and last.value is not None:
            made = [*map(ast.unparse, imports), face.given(method, ast.unparse(last.value))]
            text = face.method(method, "\n".join(made))
        else:
            text = face.method(method)  # an overload
        yield text.replace("aio_typed", "typed").replace("AsyncTypedDB", "TypedDB")
    yield face.whole(classes("api/recipes/lock.py")["AsyncLock"], "", ["__reduce__"])
    yield face.whole(classes("api/recipes/queue.py")["AsyncQueue"], "(Generic[V])")
    yield face.whole(classes("api/recipes/jobs.py")["AsyncJob"], "(Generic[V])", ["keep"])


def typed_methods() -> Iterator[str]:
    """Yield the methods of AsyncTypedDB without `async` and `await`, comments included."""
    path = "api/recipes/aio_typed.py"
    lines = (SOURCE / path).read_text().splitlines(keepends=True)
    for method in classes(path)["AsyncTypedDB"].body:
        if isinstance(method, Method) and method.name != "load":  # it takes asynchronous iterables
            first = min(each.lineno for each in (method, *method.decorator_list))
            text = "".join(lines[first - 1 : method.end_lineno])
            yield "\n" + re.sub(r"\b(async |await |Async(?=Typed))", "", text)


# -- collections -----------------------------------------------------------------------------------

KINDS = {"hash": "Hash", "list": "List", "set": "Set", "sorted": "SortedSet"}
NO_METHODS = {"hash_any", "hash_fields", "list_occurrences"}
BY_PROTOCOLS = {"contains", "count", "list_get", "list_put", "list_range"}
"""Calls that threads reach through `in`, len() and indexing, and not through a method."""


def element_methods() -> Iterator[str]:
    """Yield two classes for each type of collection: one for threads, one for asyncio."""
    calls = [
        each for each in module("api/handles/element_calls.py").body if isinstance(each, Method)
    ]
    for kind, name in KINDS.items():
        found = [each for each in calls if each.name.startswith(kind + "_")]
        found = [each for each in found if each.name not in NO_METHODS]
        for prefix, wait, without in ("", "", BY_PROTOCOLS), ("Async", "await ", ()):
            yield f"\n\nclass {prefix}{name}Methods(Keyed[{prefix}Run]):\n"
            yield f'    """The generated methods of {prefix}{name}."""\n\n    __slots__ = ()\n'
            for call in found:
                method = call.name.removeprefix(kind + "_")
                if call.name not in without and method not in without:
                    yield element_method(call, method, wait)


def element_method(call: Method, name: str, wait: str) -> str:
    """Return a method that runs a call. wait: "await " for asyncio, else ""."""
    arguments = deepcopy(call.args)
    arguments.args[0] = ast.arg("self")
    assert isinstance(call.returns, ast.Subscript)
    returns = ast.unparse(call.returns.slice)
    head = f"{'async ' if wait else ''}def {name}({ast.unparse(arguments)}) -> {returns}"
    asked = f"{wait}self._run(calls.{call.name}({passed(call.args, 'self.key')}))"
    return method_text(head, doc_of(call), asked if returns == "None" else f"return {asked}")


# -- the files -------------------------------------------------------------------------------------

FILES: dict[str, tuple[Callable[[], Iterator[str]], str | None]] = {
    "api/client/blocking.py": (client_blocking, KEY_METHODS),
    "api/embedded/aio_key_methods.py": (embedded_key_methods, EMBEDDED),
    "api/recipes/blocking.py": (recipes_blocking, None),
    "api/recipes/typed.py": (typed_methods, None),
    "api/handles/element_methods.py": (element_methods, None),
}
"""For each generated file: what yields its text, and the module whose imports it may need."""


def text_of(path: str) -> str:
    """Return the text that a generated file should have."""
    parts, imports_from = FILES[path]
    by_hand, mark, _ = (SOURCE / path).read_text().partition(MARK)
    if not mark:
        sys.exit(f"{path} lacks the line {MARK!r}")
    text = f"{by_hand}{mark}\n{''.join(parts())}"
    if imports_from is not None:
        # Add all of its imports. ruff merges the duplicates, then removes what is not used.
        found = [n for n in module(imports_from).body if isinstance(n, ast.Import | ast.ImportFrom)]
        future, *others = (ast.unparse(n) for n in found)
        text = text.replace(future, "\n".join([future, *others]), 1)
        text = ruff(path, text, "check", "--fix-only", "--select", "I")
    text = ruff(path, text, "check", "--fix-only", "--select", "I,F401")
    return ruff(path, text, "format")


def ruff(path: str, text: str, *arguments: str) -> str:
    """Pass the text of a file through ruff, with the project's settings."""
    command = [sys.executable, "-m", "ruff", *arguments, "-q", "--stdin-filename", SOURCE / path]
    return subprocess.check_output([*command, "-"], input=text, text=True, cwd=SOURCE.parents[1])


def main() -> int:
    """Rewrite or check the files; return the exit status."""
    parser = argparse.ArgumentParser(description="Generate the modules that repeat other modules.")
    parser.add_argument("--check", action="store_true", help="only list what is out of date")
    only_checks = parser.parse_args().check
    status = 0
    for path in FILES:
        text = text_of(path)
        if text == (SOURCE / path).read_text():
            continue
        if only_checks:
            print(f"{path} is out of date: run `python tools/generate.py`")
            status = 1
        else:
            (SOURCE / path).write_text(text)
            print(f"wrote {path}")
    return status


if __name__ == "__main__":
    sys.exit(main())
