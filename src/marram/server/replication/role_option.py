"""The option --replica-of, and the file `overridden`, which says that it no longer applies.

A service starts a server with the same options each time. So a change of role at run time outranks
the option with which the server runs. Otherwise a restart would make a promoted replica a replica
again, or with `none` promote a former primary. The option applies again once its value has changed.

    {"replica_of": "host:port", "file": 1234}

    replica_of  the value of the option that was overridden
    file        the number that the file system gave this file. A copy of a primary's directory that
                is started as a replica must not become a second primary.

The file is durable before the new role is recorded, so a file that a crash has torn is ignored. It
is separate from `role`, because a primary's directory must not have that file.

Not here: the role that applies instead (record.py).
Threading: the methods block, and the callers serialize their calls.
"""

from __future__ import annotations

import json
import logging
from typing import Final

from marram.errors import Corruption
from marram.foundation.env.api import Env, File
from marram.foundation.env.layout import OVERRIDDEN, write_new
from marram.server.replication.record import read_fields

_logger = logging.getLogger("marram.server.node")

_IS_IGNORED: Final = (
    "--replica-of %s is ignored, because this server's role was changed while it ran with that "
    "option. `marram promote` and `marram follow` change the role again"
)


class RoleOption:
    """The value of --replica-of with which a server runs."""

    def __init__(self, env: Env, directory: str) -> None:
        self._env = env
        self._directory = directory
        self._path = f"{directory}/{OVERRIDDEN}"
        # This is the option's value until it is overridden, and then "".
        self._in_force = ""

    def take(self, value: str) -> str:
        """At the start: return the option's value, or "" if it is overridden. Raises OSError."""
        if self._is_overridden(value):
            _logger.warning(_IS_IGNORED, value)
            return ""
        if self._env.exists(self._path):
            self._env.remove(self._path)
            self._env.sync_dir(self._directory)
        self._in_force = value
        return value

    def override(self) -> None:
        """Record durably that the role is about to change at run time. Raises OSError."""

        def text(file: File) -> bytes:
            return json.dumps({"replica_of": self._in_force, "file": file.identity()}).encode()

        if self._in_force:
            write_new(self._env, self._path, text)
            self._env.sync_dir(self._directory)
            self._in_force = ""

    def _is_overridden(self, value: str) -> bool:
        try:
            fields, identity = read_fields(self._env, self._path)
        except Corruption:
            return False
        return fields == {"replica_of": value, "file": identity}
