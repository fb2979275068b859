"""The server's log: one event a line on stderr, for people on a terminal or as JSON.

A module logs with logging.getLogger("marram.<part>"), and with event() to add fields to a line.

* A record is one line, whatever a client put into it: control characters are escaped.
* The same event is written at most REPEATS_MAX times a second, so a client that provokes errors
  can't fill the disk. The first line for it in the next second says how many were left out.
* Fields contain no secrets, and no whole keys or values: the caller truncates those with shown().

Not here: what is logged, which each module decides.
Threading: any thread; the logging module has its own lock.
"""

from __future__ import annotations

import json
import logging
import math
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import IO, Any, Final

_OWN: Final = ("marram", "uvicorn", "asyncio", "starlette")
"""The loggers whose records go into the server's log."""

REPEATS_MAX: Final = 20

_SHOWN_BYTES: Final = 64
# At most this many different events are counted in one second.
_REMEMBERED_MAX: Final = 1000


def event(logger: logging.Logger, level: int, name: str, /, **fields: Any) -> None:
    """Log an event. `name` is a short constant text, and the fields are plain values."""
    if logger.isEnabledFor(level):
        logger.log(level, "%s", name, extra={"marram_fields": fields})


def shown(data: bytes, limit: int = _SHOWN_BYTES) -> str:
    """Return a client's bytes as text for a log line: truncated, and escaped if not printable."""
    text = data[:limit].decode("utf-8", "backslashreplace")
    return _escape(text) + (f"... ({len(data)} bytes)" if len(data) > limit else "")


def one_line(text: str) -> str:
    """Return the text with control characters and line ends escaped."""
    return _escape(text)


class HumanFormatter(logging.Formatter):
    """12:34:56 warning store: message  key=value"""

    def format(self, record: logging.LogRecord) -> str:
        """Return one line. A traceback follows on lines of its own."""
        clock = datetime.fromtimestamp(record.created).strftime("%H:%M:%S")
        part = record.name.removeprefix("marram.")
        level = "" if record.levelno == logging.INFO else f"{record.levelname.lower()} "
        line = f"{clock} {level}{part}: {_escape(record.getMessage())}"
        for name, value in _fields(record).items():
            line += f"  {name}={_escape(str(value))}"
        trace = _trace(self, record)
        return f"{line}\n{trace}" if trace else line


class JsonFormatter(logging.Formatter):
    """{"time": "...Z", "level": "info", "logger": "marram.store", "event": "...", ...fields}"""

    def format(self, record: logging.LogRecord) -> str:
        """Return one line, which also holds the traceback if there is one."""
        line: dict[str, Any] = {
            "time": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds"),
            "level": record.levelname.lower(),
            "logger": record.name,
            "event": record.getMessage(),
        }
        for name, value in _fields(record).items():
            line.setdefault(name, value)
        trace = _trace(self, record)
        if trace:
            line["traceback"] = trace
        # With ensure_ascii, json escapes every character that a terminal might act on.
        return json.dumps(_as_strict_json(line), ensure_ascii=True)


class RepeatFilter(logging.Filter):
    """Limits each event to REPEATS_MAX lines a second. Events are compared without their fields."""

    def __init__(self) -> None:
        super().__init__()
        self._second = 0
        self._counts: dict[str, int] = {}
        self._left_out: dict[str, int] = {}

    def filter(self, record: logging.LogRecord) -> bool:
        """Whether to write the record."""
        second = int(record.created)
        if second != self._second:
            self._second = second
            self._left_out = {
                key: count - REPEATS_MAX
                for key, count in self._counts.items()
                if count > REPEATS_MAX
            }
            self._counts = {}
        key = f"{record.name} {record.getMessage()}"[:200]
        count = self._counts.get(key, 0)
        if count or len(self._counts) < _REMEMBERED_MAX:
            self._counts[key] = count + 1
        if count >= REPEATS_MAX:
            return False
        left_out = self._left_out.pop(key, 0)
        if left_out:
            record.marram_fields = {**_fields(record), "left_out": left_out}
        return True


@contextmanager
def installed(form: str, level: str, stream: IO[str] | None = None) -> Iterator[None]:
    """Write the server's log to `stream` (stderr by default) while the context lasts.

    form: "human", "json", or "auto", which is "human" if the stream is a terminal.
    level: the lowest severity to write, as in ServerConfig.log_level.
    """
    stream = stream or sys.stderr
    handler = logging.StreamHandler(stream)
    human = form == "human" or (form == "auto" and stream.isatty())
    handler.setFormatter(HumanFormatter() if human else JsonFormatter())
    handler.addFilter(RepeatFilter())
    loggers = [logging.getLogger(name) for name in _OWN]
    before = [(logger.level, logger.propagate) for logger in loggers]
    for logger in loggers:
        # From other libraries, only warnings and errors are of interest.
        least = logging.getLevelNamesMapping()[level.upper()]
        logger.setLevel(least if logger.name == "marram" else max(least, logging.WARNING))
        logger.propagate = False
        logger.addHandler(handler)
    try:
        yield
    finally:
        for logger, (old_level, propagate) in zip(loggers, before, strict=True):
            logger.removeHandler(handler)
            logger.setLevel(old_level)
            logger.propagate = propagate


def _fields(record: logging.LogRecord) -> dict[str, Any]:
    fields = getattr(record, "marram_fields", None)
    return fields if isinstance(fields, dict) else {}


def _trace(formatter: logging.Formatter, record: logging.LogRecord) -> str:
    """Return the traceback, or "". It is escaped too, because it may quote what a client sent."""
    if not record.exc_info:
        return ""
    lines = formatter.formatException(record.exc_info).split("\n")
    return "\n".join(_escape(line) for line in lines)


def _as_strict_json(value: Any) -> Any:
    """Return a value that every JSON reader accepts. What is not plain JSON becomes text.

    json.dumps() alone would write NaN, and the lone surrogates that stand for bytes that are not
    UTF-8 in a file name or a client's text.
    """
    if isinstance(value, dict):
        return {_as_strict_json(str(name)): _as_strict_json(each) for name, each in value.items()}
    if isinstance(value, list | tuple):
        return [_as_strict_json(each) for each in value]
    if value is None or isinstance(value, int):
        return value
    if isinstance(value, float) and math.isfinite(value):
        return value
    return str(value).encode("utf-8", "backslashreplace").decode()


def _escape(text: str) -> str:
    """Escape all that is not printable, such as control characters and bidirectional marks."""
    if text.isprintable():
        return text
    return "".join(
        char if char.isprintable() else char.encode("unicode_escape").decode("ascii")
        for char in text
    )
