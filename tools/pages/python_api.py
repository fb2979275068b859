"""docs/api.md: the public functions and classes, with their signatures and docstrings.

The objects say where a name is defined, and the text comes from the source there. So the page is
the same whether marram is compiled or not.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from dataclasses import is_dataclass
from functools import cache
from importlib.util import find_spec
from pathlib import Path
from pkgutil import resolve_name
from textwrap import dedent

import marram
from tools.pages.markdown import contents, prose

Function = ast.FunctionDef | ast.AsyncFunctionDef

INTRODUCTION = """# Python reference

[Keys and values](store.md) is the introduction. [Configuration](configuration.md) lists the
options, and [Errors](errors.md) says what to do about each exception. Mappings, sequences and sets
also have Python's usual operators, such as `in`, `len()` and indexing. `WriteBatch` is the
`Batch` of a `DB`."""

ERRORS = """[Errors](errors.md) explains each exception. All derive from `marram.Error`, and these
have further base classes:"""

PREFACES = {
    "Collections": """The guide says [what is atomic](collections.md#warnings). Where Python
raises `KeyError` or `ValueError`, these raise the subclasses `NotFound` and `InvalidArgument`."""
}

PARAGRAPH = re.compile(r" {4}.+(?:\n+ {4}.+)*|.+(?:\n.+)*")
"""An indented example, which may have empty lines; or a paragraph of text."""

NOT_CALLED = ("Batch", "Outcome")
"""Classes that programs get from a method, although the docstring of __init__ does not say so."""

COLLECTIONS = [f"api.handles.elements.{name}" for name in ("Hash", "List", "Set", "SortedSet")]
SECTIONS = {
    "Opening": ["open", "open_async", "connect", "connect_async", "Options"],
    "Handles": ["Handle", "DB", "RemoteDB", "AsyncHandle", "AsyncDB", "AsyncRemoteDB"],
    "Batches, transactions, snapshots": ["Batch", "Transaction", "AsyncTransaction", "Snapshot"],
    "Typed views": ["TypedDB", "AsyncTypedDB", "TypedEvent", "Codec", "PlainCodec"],
    "Queues": ["Queue", "Job", "Worker", "Undecodable", "AsyncQueue", "AsyncJob", "AsyncWorker"],
    "Tasks": ["Task", "TaskResult", "AsyncTask", "AsyncTaskResult"],
    "Locks": ["Lock", "AsyncLock"],
    "Collections": COLLECTIONS,
    "Values": ["Acks", "Event", "Outcome", "Position"],
    "Redis without a server": ["redis", "redis_async", "redis_url"],
    "Time in tests": ["testing.FakeClock"],
    "Redis in tests": [
        f"testing.{name}" for name in ("FakeServer", "FakeRedis", "FakeAsyncRedis", "redirected")
    ],
}
"""Names below `marram`. The errors follow them."""

LIKE = {
    "DB": "Handle",
    "RemoteDB": "Handle",
    "AsyncHandle": "Handle",
    "AsyncDB": "DB",
    "AsyncRemoteDB": "RemoteDB",
    "Transaction": "Snapshot",
    "AsyncTransaction": "Transaction",
    "AsyncTypedDB": "TypedDB",
    "AsyncQueue": "Queue",
    "AsyncJob": "Job",
    "AsyncWorker": "Worker",
    "AsyncTask": "Task",
    "AsyncTaskResult": "TaskResult",
    "AsyncLock": "Lock",
}
"""Classes of which only the differences from another class are described."""

FAMILIAR = {
    "TypedDB": (
        "[Handle](#handle)",
        "delete expire get increment items load persist pop popitem put_many setdefault ttl values",
    ),
    "Hash": ("a `dict`", "copy get items pop setdefault update values"),
    "List": ("a `deque`", "append appendleft clear copy count extend extendleft index remove"),
    "Set": ("a `set`", "clear copy isdisjoint remove"),
    "SortedSet": ("a `dict`", "clear copy get items pop setdefault update values"),
}
"""Methods that need only a signature, because they work like those of a class that readers know."""

INTERNAL = {
    "AsyncJob": "keep",
    "Batch": "end",
    "FakeServer": "open_link",
    "Options": "sync_within_ns",
}
"""Members that only marram's own modules use, besides those in a class's `_hidden`."""


def page() -> str:
    """Return the page."""
    index = [f"* {title}: {contents(map(short, names))}" for title, names in SECTIONS.items()]
    parts = [INTRODUCTION, "\n".join(index)]
    for title, names in SECTIONS.items():
        parts += [f"## {title}", PREFACES.get(title, "")]
        for name in names:
            parts += described(name)
    parts += ["## Errors", ERRORS, "\n".join(hierarchy())]
    return "\n\n".join(filter(None, parts))


def errors() -> list[type]:
    """Return the public exceptions."""
    values = [getattr(marram, name) for name in sorted(marram.__all__)]
    return [each for each in values if isinstance(each, type) and issubclass(each, Exception)]


def hierarchy() -> Iterator[str]:
    """Yield an item of a list for each exception that has another base class than Error."""
    for cls in errors():
        bases = [base.__name__ for base in cls.__bases__ if base not in (marram.Error, Exception)]
        if bases:
            yield f"* `{cls.__name__}`: {', '.join(f'`{base}`' for base in bases)}"


def short(name: str) -> str:
    """Return a name without its module."""
    return name.rpartition(".")[2]


def described(name: str) -> Iterator[str]:
    """Yield the paragraphs about a function or class."""
    value = resolve_name(f"marram.{name}")
    node = definition(value.__module__, value.__name__)
    yield f"### {short(name)}"
    if isinstance(node, Function):
        yield f"```python\n{signature(node, f'marram.{name}')}\n```"
        yield documented(node)
        return
    call, arguments = constructor(value, name)
    known = introduction(LIKE[name]) if name in LIKE else []
    yield call and f"```python\n{call}\n```"
    yield from (paragraph for paragraph in introduction(name) if paragraph not in known)
    yield arguments
    own = members(value)
    if name in LIKE:
        model = LIKE[name]
        others = members(getattr(marram, model))
        lacking = ", ".join(f"`{each}`" for each in sorted(others.keys() - own.keys()))
        awaited = " for asyncio" if name.startswith("Async") else ""
        if model == "Handle" and not awaited:
            del others["backup"]  # each kind of handle has its own arguments
        own = {key: member for key, member in own.items() if key not in others}
        yield (
            f"It has the methods of {contents([model])}{awaited}"
            f"{f', except {lacking}' if lacking else ''}.{' It also has:' if own else ''}"
        )
    if short(name) in FAMILIAR:
        model, methods = FAMILIAR[short(name)]
        heads = "\n".join(own.pop(key)[0] for key in methods.split())
        yield f"These methods work like those of {model}:\n\n```python\n{heads}\n```"
    for key, (head, text) in sorted(own.items()):
        yield f"#### {short(name)}.{key}\n\n```python\n{head}\n```\n\n{text}"


def constructor(cls: type, name: str) -> tuple[str, str]:
    """Return how a program makes an object of a class: the call, and what its docstring says.

    There is no call if the docstring begins with "Use", and names the method that makes the object.
    """
    if cls is marram.Options:
        return "marram.Options(**options)", "[Configuration](configuration.md) lists the options."
    if name in NOT_CALLED:
        return "", ""
    for base in cls.__mro__:
        if not base.__module__.startswith("marram."):
            continue
        node = definition(base.__module__, base.__name__)
        for each in node.body:
            if isinstance(each, Function) and each.name == "__init__":
                if maker := re.match(r"Use (.+?)\.(?: |$)", ast.get_docstring(each) or ""):
                    return "", f"To get one, use {prose(maker[1])}."
                return call_of(f"marram.{name}", arguments_of(each)), documented(each)
        if is_dataclass(base) or "_fields" in vars(base):
            fields = [ast.unparse(each) for each in node.body if isinstance(each, ast.AnnAssign)]
            return call_of(f"marram.{name}", fields), ""
    return "", ""


def introduction(name: str) -> list[str]:
    """Return the paragraphs of a class's docstring."""
    cls = resolve_name(f"marram.{name}")
    return documented(definition(cls.__module__, cls.__name__)).split("\n\n")


@cache
def definition(module: str, name: str) -> ast.ClassDef | Function:
    """Return the last definition of a name in a module's source; earlier ones are overloads."""
    spec = find_spec(module)
    assert spec is not None and spec.origin is not None
    path = Path(spec.origin)
    source = path.with_name(f"{path.name.partition('.')[0]}.py").read_text()
    body = ast.parse(source).body
    body += [inner for each in body if isinstance(each, ast.If) for inner in each.orelse]
    nodes = [each for each in body if isinstance(each, ast.ClassDef | Function)]
    return [each for each in nodes if each.name == name][-1]


def members(cls: type) -> dict[str, tuple[str, str]]:
    """Return the signature and description of each public method and attribute, by name."""
    found = {}
    for base in reversed(cls.__mro__):
        if base.__module__.startswith("marram."):
            node = definition(base.__module__, base.__name__)
            for name, head, text in members_of(node):
                if text:  # an override without a docstring does what its base's says
                    found[name] = head, text
    internal = {*getattr(cls, "_hidden", ()), *INTERNAL.get(cls.__name__, "").split()}
    return {name: each for name, each in found.items() if name[0] != "_" and name not in internal}


def members_of(cls: ast.AST) -> Iterator[tuple[str, str, str]]:
    """Yield the name, signature and description of what a class itself defines."""
    body = list(ast.iter_child_nodes(cls))
    for node, after in zip(body, [*body[1:], None], strict=True):
        if isinstance(node, Function) and node.name == "__init__":
            yield from members_of(node)
        elif isinstance(node, Function):
            yield node.name, signature(node, node.name), documented(node)
        elif isinstance(node, ast.AnnAssign) and isinstance(after, ast.Expr):
            name = ast.unparse(node.target).removeprefix("self.")
            if isinstance(after.value, ast.Constant):
                text = prose(str(after.value.value))
                yield name, f"{name}: {ast.unparse(node.annotation)}", text


def signature(node: Function, name: str) -> str:
    """Return how a function is called."""
    result = ast.unparse(node.returns) if node.returns else "None"
    if any(ast.unparse(each) == "property" for each in node.decorator_list):
        return f"{name}: {result}"
    start = f"await {name}" if isinstance(node, ast.AsyncFunctionDef) else name
    return call_of(start, arguments_of(node), f" -> {result}")


def call_of(name: str, arguments: list[str], end: str = "") -> str:
    """Return a call, with one argument a line if it is long."""
    line = f"{name}({', '.join(arguments)}){end}"
    if len(line) <= 100:
        return line
    return "\n".join([f"{name}(", *(f"    {each}," for each in arguments), f"){end}"])


def arguments_of(node: Function) -> list[str]:
    """Return the arguments that a caller gives, with their types and defaults."""
    listed = re.split(r", (?=[*/]|\w+: )", ast.unparse(node.args))
    arguments = [re.sub(r"(?<=: )([^=]+)=", r"\1 = ", each) for each in listed]
    arguments = [re.sub(r"= _?[A-Z_]+$", "= ...", each) for each in arguments]  # a constant
    arguments = [each for each in arguments if not re.match(r"(self|cls)\b|$", each)]
    return arguments[1:] if arguments[:1] == ["/"] else arguments  # it was for self alone


def documented(node: ast.ClassDef | Function) -> str:
    """Return a docstring as Markdown: "name: meaning" becomes an item of a list."""
    parts = []
    for part in PARAGRAPH.findall(ast.get_docstring(node) or ""):
        if part.startswith("    "):
            parts.append(f"```\n{dedent(part)}\n```")
            continue
        for piece in re.split(r"\n(?=Raises [A-Z])", part):
            parts.append(with_list(piece))
    return "\n\n".join(parts)


def with_list(paragraph: str) -> str:
    """Return a paragraph. A sentence that begins with "name: " or "a, b: " starts an item."""
    name = r"[a-z_][a-z_0-9]*"
    item = rf"(?:^|(?<=[.)\]`\"]\n)|(?<=\. ))((?:{name}, )*{name}): "
    first, *rest = re.split(item, paragraph, flags=re.DOTALL)
    items = [
        f"* {', '.join(f'`{each}`' for each in names.split(', '))}: {prose(text)}"
        for names, text in zip(rest[::2], rest[1::2], strict=True)
    ]
    return "\n\n".join(filter(None, [prose(first), "\n".join(items)]))
