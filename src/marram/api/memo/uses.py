"""What a function's bytecode does with its variables: which parts it reads, and which it changes.

    RATES["de"]             reads RATES, at the key "de"
    config.timeout          reads config, at the attribute timeout
    stats.calls += 1        changes stats, at the attribute calls
    seen.add(url)           changes seen, at any key
    print(time() - START)   only logs START

Rule doubt-is-a-read: where the bytecode is not understood, the whole variable counts as read and as
unchanged. So a doubt can cost a cache miss, but never selects another value's result.

Not here: the values of the variables (reach.py, bound.py).
Threading: pure functions.
"""

from __future__ import annotations

import dis
import re
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from types import CodeType
from typing import Final, NamedTuple, TypeAlias

Step: TypeAlias = str | tuple[str, ...]
"""An attribute's name, a constant key in a tuple, or ANY_KEY."""

ANY_KEY: Final[Step] = ()

ANY_VARIABLE: Final = "="
"""Stands for an environment variable whose name is not a constant. No variable has this name."""

PADDING: Final = ("NOP", "EXTENDED_ARG")
"""Instructions without an effect. A NOP marks a line that has no other instruction."""

_LOADS_ATTRIBUTE: Final = ("LOAD_ATTR", "LOAD_METHOD")
_ASSIGNS: Final = ("STORE_GLOBAL", "DELETE_GLOBAL", "STORE_DEREF", "DELETE_DEREF")
CHANGING_METHODS: Final = frozenset(
    "add append appendleft clear discard extend extendleft insert move_to_end pop popitem popleft "  # noqa: SIM905
    "remove setdefault update".split()
)
_WITH_KEY: Final = ("get", "pop", "setdefault")
_BY_TEXT: Final = frozenset(("__dict__", "attrgetter", "getattr", "getmembers", "vars"))
_LOGGERS: Final = ("log", "logger", "logging")
_LEVELS: Final = ("critical", "debug", "error", "exception", "info", "log", "warning")
_CLOCKS: Final = ("monotonic", "now", "perf_counter", "time", "total_seconds", "utcnow")


class Use(NamedTuple):
    """A variable, and the steps from its value to the part that is used."""

    is_global: bool
    name: str
    steps: tuple[Step, ...] = ()


class Import(NamedTuple):
    """An import statement. A relative `module` begins with dots. `names` follow `from`."""

    module: str
    names: tuple[str, ...]


class Uses(NamedTuple):
    """What some code does, together with the functions and classes that it defines.

    reads: the globals and closure variables that it reads, in the order of the code.
    logged: those that it reads only in order to print or log them.
    changes: the globals, closure variables and parameters that it assigns or changes in place.
    handed: the changes that keep a value for other code: they store a parameter, or this code does
        not read their variable.
    attributes: the names of the attributes that it reads, on any object.
    reads_by_text: whether it may read further attributes, as with getattr().
    environment: the names of the environment variables that it reads, or ANY_VARIABLE.
    texts: its constants of the type str, unless it only logs them.
    """

    reads: tuple[Use, ...]
    logged: tuple[Use, ...]
    changes: frozenset[Use]
    handed: frozenset[Use]
    attributes: frozenset[str]
    imports: tuple[Import, ...]
    reads_by_text: bool
    environment: frozenset[str]
    texts: frozenset[str]


@lru_cache(maxsize=4096)
def uses_of(code: CodeType) -> Uses:
    """Return what a function's code does with its variables."""
    ops, parameters = list(_instructions(code)), _parameters(code)
    reads: list[Use] = []
    logged: list[Use] = []
    changes: list[Use] = []
    handed: set[Use] = set()
    attributes: set[str] = set()
    imports: list[Import] = []
    environment: set[str] = set()
    texts: set[str] = set()
    log_end = 0
    for at, op in enumerate(ops):
        if at >= log_end and _is_text(op):
            texts.add(op.argval)
        elif at >= log_end and _loads(op, "environ", "getenv"):
            environment.add(_environment_name(ops[at + 1 : at + 4]))
        if op.opname in _ASSIGNS:
            changes.append(Use(op.opname.endswith("GLOBAL"), op.argval))
        elif op.opname == "IMPORT_NAME":
            level, names = ops[at - 2].argval, ops[at - 1].argval
            imports.append(Import("." * level + op.argval, names or ()))
        elif op.opname in _LOADS_ATTRIBUTE and at >= log_end:
            attributes.add(op.argval)
        elif (variable := _variable(op)) is not None:
            read, change = _follow(variable, ops, at + 1)
            changes += [change] if change else []
            if change and "LOAD_FAST" in ops[at - 1].opname and ops[at - 1].argval in parameters:
                handed.add(change)
            if read is not None and (step := _named_step(ops, at, len(read.steps))) is not None:
                read = read._replace(steps=(*read.steps, step))
                # With a constant name, getattr() reads no other attribute.
                if isinstance(step, str) and at >= log_end:
                    attributes.add(step)
                    reads.pop()
            if read is not None:
                (logged if at < log_end else reads).append(read)
                if at >= log_end and _is_output(read):
                    log_end = _end_of_output(code, ops, at)
    for nested in (each for each in code.co_consts if type(each) is CodeType):
        inner = uses_of(nested)
        reads += inner.reads
        logged += inner.logged
        changes += _of_outer(inner.changes, nested)
        handed |= inner.handed
        attributes |= inner.attributes
        imports += inner.imports
        environment |= inner.environment
        texts |= inner.texts
    # pandas finds a global by its name in a text, as in frame.query("price > @limit").
    queries = () if attributes.isdisjoint(("eval", "query")) else map(repr, code.co_consts)
    reads += [Use(True, name) for text in queries for name in re.findall(r"(?<!\w)@(\w+)", text)]
    read_names = {use.name for use in reads}
    handed.update(use for use in changes if use.name not in read_names)
    return Uses(
        _of_outer(reads, code),
        _of_outer(logged, code),
        frozenset(_lasting(changes, code, ops)),
        frozenset(_of_outer(handed, code)),
        frozenset(attributes),
        tuple(dict.fromkeys(imports)),
        not _BY_TEXT.isdisjoint(attributes.union(each.name for each in reads)),
        frozenset(environment),
        frozenset(texts),
    )


def _instructions(code: CodeType) -> Iterator[dis.Instruction]:
    """Yield the instructions that have an effect. Python 3.13 fuses some pairs; this parts them."""
    for op in dis.get_instructions(code):
        if op.opname.count("_FAST") == 2:
            kinds = re.findall("LOAD_FAST|STORE_FAST", op.opname)
            for kind, name in zip(kinds, op.argval, strict=True):
                yield op._replace(opname=kind, opcode=dis.opmap[kind], argval=name)
        elif op.opname not in PADDING:
            yield op


def _variable(op: dis.Instruction) -> Use | None:
    """Return the variable whose value an instruction leaves on top of the stack."""
    if op.opname in ("LOAD_GLOBAL", "LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS"):
        return Use(True, op.argval)
    if op.opname.startswith("LOAD_") and op.opname.endswith("DEREF"):
        return Use(False, op.argval)
    if "LOAD_FAST" in op.opname:
        return Use(False, op.argval)
    return None


def _follow(use: Use, ops: Sequence[dis.Instruction], at: int) -> tuple[Use | None, Use | None]:
    """Return what the code reads and what it changes of a value that is loaded just before `at`."""

    def further(step: Step) -> Use:
        return use._replace(steps=(*use.steps, step))

    while True:
        op = ops[at]
        if op.opname in ("STORE_ATTR", "DELETE_ATTR"):
            return None, further(op.argval)
        # `value.name += 1` copies the value, and then loads the attribute.
        if (op.opname, op.arg) == ("COPY", 1) and ops[at + 1].opname == "LOAD_ATTR":
            return None, further(ops[at + 1].argval)
        if op.opname in _LOADS_ATTRIBUTE:
            has_key = op.argval in _WITH_KEY and _begins_with_key(ops[at + 1 : at + 4])
            item = further((ops[at + 1].argval,) if has_key else ANY_KEY)
            if op.argval in CHANGING_METHODS:
                return further(op.argval), item
            if has_key:
                return item, None
            use, at = further(op.argval), at + 1
            continue
        if (end := _subscript(ops, at)) is None:
            return use, None
        is_constant = end == at + 1 and _is_text(op)
        use, at = further((op.argval,) if is_constant else ANY_KEY), end + 1
        if not ops[end].opname.startswith("BINARY"):
            return None, use


def _named_step(ops: Sequence[dis.Instruction], at: int, count: int) -> Step | None:
    """Return the step in `getattr(value, "name")` or `"name" in value`.

    at: the index of the instruction that loads the value's variable.
    count: the number of steps from the variable to the value.
    """
    before, end = ops[at - 1], at + 1 + count
    if end + 1 >= len(ops) or any(op.opname not in _LOADS_ATTRIBUTE for op in ops[at + 1 : end]):
        return None
    if ops[end].opname == "CONTAINS_OP" and not ops[at].is_jump_target and _is_text(before):
        return (before.argval,)
    if before.opname != "LOAD_GLOBAL" or before.argval not in ("getattr", "hasattr"):
        return None
    return ops[end].argval if _begins_with_key(ops[end : end + 3], given=1) else None


def _environment_name(ops: Sequence[dis.Instruction]) -> str:
    """Return the variable's name in the instructions that follow `environ` or `getenv`."""
    key = next((op for op in ops if op.opname != "PUSH_NULL" and not _loads(op, "get")), ops[0])
    return str(key.argval) if _is_text(key) else ANY_VARIABLE


def _loads(op: dis.Instruction, *names: str) -> bool:
    """Return whether an instruction loads a variable or an attribute with one of these names."""
    return op.opname.startswith("LOAD_") and op.opcode not in dis.hasconst and op.argval in names


def _is_text(op: dis.Instruction) -> bool:
    return op.opname == "LOAD_CONST" and type(op.argval) is str


def _begins_with_key(ops: Sequence[dis.Instruction], given: int = 0) -> bool:
    """Return whether these instructions pass a constant str, and at most a simple default.

    given: the number of arguments before them.
    """
    if not _is_text(ops[0]):
        return False
    count = 2 if ops[1].opname.startswith("LOAD_") else 1
    return ops[count].opname in ("PRECALL", "CALL") and ops[count].arg == given + count


def _subscript(ops: Sequence[dis.Instruction], start: int) -> int | None:
    """Return the index of the instruction that applies a key to the value before `start`."""
    depth = 0
    for at in range(start, len(ops)):
        op = ops[at]
        # `value[key] += 1` begins by copying the value and the key. The second copy alone would
        # make the key look like the value.
        is_augmented = all((each.opname, each.arg) == ("COPY", 2) for each in ops[at : at + 2])
        if depth == 1 and (op.opname.endswith("_SUBSCR") or op.argrepr == "[]" or is_augmented):
            return at
        depth += dis.stack_effect(op.opcode, op.arg)
        if depth <= 0 or op.opcode in dis.hasjrel or op.opname == "SWAP":
            break
    return None


def _is_output(use: Use) -> bool:
    """Return whether a use names print(), or a method such as app.logger.info()."""
    *_, owner, method = "", use.name, *use.steps
    is_logger = str(owner).rpartition("_")[2].lower() in _LOGGERS
    return use == Use(True, "print") or (is_logger and method in _LEVELS)


def _end_of_output(code: CodeType, ops: Sequence[dis.Instruction], start: int) -> int:
    """Return the index at which a statement that prints or logs ends; 0 if it may do more."""
    depth, last_name, lookups = 0, "", 0
    for at in range(start, len(ops) - 1):
        op = ops[at]
        depth += dis.stack_effect(op.opcode, op.arg)
        if op.opname in ("CALL", "CALL_KW") and depth == 1 and ops[at + 1].opname == "POP_TOP":
            return at
        # With file=, print() may write into a part of the result.
        constant = code.co_consts[op.arg or 0] if op.opcode in dis.hasconst else None
        has_file = type(constant) is tuple and "file" in constant
        # Each get(), getattr() or getenv() accounts for one call, as for a request's id.
        lookups += op.opcode in dis.hasname and op.argval in ("get", "getattr", "getenv")
        lookups -= op.opname.startswith("CALL") and bool(op.arg or last_name not in _CLOCKS)
        if has_file or lookups < 0 or op.opcode in dis.hasjrel or "STORE" in op.opname:
            break
        last_name = op.argval if op.opcode in dis.hasname else last_name
    return 0


def _of_outer(uses: Iterable[Use], code: CodeType) -> tuple[Use, ...]:
    """Return each use of a global or a closure variable once."""
    return tuple(
        dict.fromkeys(use for use in uses if use.is_global or use.name in code.co_freevars)
    )


def _parameters(code: CodeType) -> set[str]:
    return set(code.co_varnames[: code.co_argcount + code.co_kwonlyargcount])


def _lasting(changes: list[Use], code: CodeType, ops: Sequence[dis.Instruction]) -> Iterator[Use]:
    """Yield the changes that outlast a call."""
    parameters = _parameters(code)
    # After `options = dict(options)`, a change no longer reaches the argument.
    for op in ops:
        if op.opname.startswith(("STORE_FAST", "STORE_DEREF")):
            parameters.discard(op.argval)
    for use in changes:
        if use.is_global or use.name in code.co_freevars or use.name in parameters:
            yield use
