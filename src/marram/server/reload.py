"""SIGHUP: read the options again, apply those that can change, and name those that need a restart.

An option is applied only if its value differs from the one that was read before. So a SIGHUP for a
new certificate does not undo a CONFIG SET. If the options can't be read, nothing changes.

Not here: which options can change (node/parameters.py), and reloading TLS files (tls.py).
Threading: the event loop's thread.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable
from dataclasses import replace

from marram.commands.spec import CommandError
from marram.errors import InvalidArgument
from marram.server.config import OPTIONS, PASSWORD_FILES, ServerConfig
from marram.server.logs import event
from marram.server.node.parameters import Parameters

_logger = logging.getLogger("marram.server")

_PADDED = re.compile(r"\A\ufeff?\s|\s\Z")


class Reloader:
    """Reads a server's options again. started: what read() returned when the server started."""

    def __init__(self, started: ServerConfig, read: Callable[[], ServerConfig]) -> None:
        self._started = self._last = started
        self._read = read

    def reload(self, parameters: Parameters) -> None:
        """Apply the changed options to `parameters`, and log the outcome."""
        try:
            config = self._read()
            # Check against the original host, because a reload does not rebind the sockets.
            replace(config, host=self._started.host).check_exposure()
            changed = [
                name for name in _differences(self._last, config) if parameters.can_set(name)
            ]
            values = {name: getattr(config, name) for name in changed}
            if values.keys() & PASSWORD_FILES.keys():
                values["primary_password"] = config.primary_password or config.password
            parameters.set_options(values)
        except (InvalidArgument, CommandError) as error:
            event(_logger, logging.ERROR, "the options could not be reloaded", reason=str(error))
            return
        self._last = config
        warn_of_padded_passwords(config)
        if changed:
            event(_logger, logging.INFO, "options were changed", options=", ".join(changed))
        fixed = [
            name for name in _differences(self._started, config) if not parameters.can_set(name)
        ]
        if fixed:
            event(
                _logger, logging.WARNING, "changed options need a restart", options=", ".join(fixed)
            )


def warn_of_padded_passwords(config: ServerConfig) -> None:
    """Log each password that begins or ends with white space, or has a byte order mark."""
    for name in PASSWORD_FILES:
        if _PADDED.search(getattr(config, name)):
            event(
                _logger,
                logging.WARNING,
                "a password begins or ends with white space",
                option=name,
                reason="it is part of the password, so logins must have it too",
            )
        if getattr(config, name).startswith("\ufeff"):
            event(
                _logger,
                logging.INFO,
                "a password begins with a byte order mark",
                option=name,
                reason="clients need not send it, but replicas and nodes need the same file",
            )


def _differences(one: ServerConfig, other: ServerConfig) -> list[str]:
    """The names of the options that differ. Of a password file, only the content counts."""
    names = [each.name for each in OPTIONS if each.name not in PASSWORD_FILES.values()]
    return [name for name in names if getattr(one, name) != getattr(other, name)]
