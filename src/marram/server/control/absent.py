"""Commands for a feature that marram does not have: modules.

Clients and dashboards ask for the modules anyway, and get an empty list.

Threading: control handlers, which run on the node's thread.
"""

from __future__ import annotations

from typing import Final

from marram.commands.grammar import declare
from marram.commands.spec import Args, Command, Support
from marram.commands.subcommands import container
from marram.foundation.protocol.replies import Reply
from marram.server.control.context import Context


def _module_list(context: Context, args: Args) -> Reply:
    return []


COMMANDS: Final[tuple[Command, ...]] = (
    container(
        "module",
        "server",
        "Modules: there are none.",
        (
            declare(
                "server",
                "module|list",
                _module_list,
                2,
                "admin noscript",
                "",
                "Gives an empty list: there are no modules.",
                since="4.0.0",
                support=Support.PARTIAL,
                tips="nondeterministic_output_order",
                control=True,
            ),
        ),
        since="4.0.0",
        support=Support.PARTIAL,
        note="There are no modules.",
    ),
)
