"""The welcome text of a server that was started on a terminal: its addresses, and commands to try.

It suggests only commands that this machine can run.

Threading: called once, on the main thread.
"""

from __future__ import annotations

import shutil
from importlib.util import find_spec
from typing import Any

from marram.foundation.env.host_port import join_address, split_address
from marram.foundation.env.installation import install_command
from marram.foundation.options import size_text
from marram.server.config import ServerConfig
from marram.version import __version__


def lines(
    config: ServerConfig, addresses: dict[str, str], directory: str, figures: dict[str, Any]
) -> str:
    """Return the welcome text. `figures` is what Server.figures() returns."""
    durable = {
        "sync": "a write is answered once it is on disk",
        "interval": f"writes are synced every {config.interval_ms} ms",
        "none": "writes are not synced",
    }
    num_keys = figures["num_keys"]
    keys = "1 key" if num_keys == 1 else f"{num_keys:,} keys"
    out = [
        "",
        f"marram {__version__}",
        "",
        f"  store: {directory} ({keys}; {durable[config.durability]})",
        *_about_lsm(figures.get("lsm")),
        *_about_role(figures.get("replication", {})),
    ]
    tls, secure = (" --tls", "s") if config.tls_cert else ("", "")
    if "http" in addresses:
        out.append(f"  page:  http{secure}://{addresses['http']}/")
    if "resp" in addresses:
        host, port = split_address(addresses["resp"])
        command = f"redis-cli{tls} -h {host} -p {port} SET greeting hello"
        url = f"redis{secure}://{addresses['resp']}"
        out.append(f"  RESP:  {command if shutil.which('redis-cli') else url}")
    if "http" in addresses and shutil.which("curl"):
        url = f"http{secure}://{addresses['http']}/v1/kv/greeting?encoding=utf-8"
        # Quote the URL, because some shells take ? and [::1] for patterns.
        out.append(f"  HTTP:  curl '{url}'")
    if "resp" in addresses:
        command = f"marram shell --connect marram{secure}://{addresses['resp']}"
        remedy = f"not installed; {install_command('cli')}"
        out.append(f"  shell: {command if find_spec('prompt_toolkit') else remedy}")
    if config.password_file:
        out.append(f"  login: the password is the first line of {config.password_file}")
    return "\n".join([*out, "", "Ctrl-C stops it.", ""])


def _about_role(figures: dict[str, Any]) -> list[str]:
    """Return a line on the store's upstream, or on min_acks; none for a primary without that."""
    upstream = figures.get("upstream")
    if upstream is not None:
        at = join_address(upstream["host"], upstream["port"])
        return [f"  role:  replica of {at}; it takes reads. marram promote makes it the primary"]
    if figures.get("min_acks"):
        return [f"  role:  primary; every write waits for {_count(figures['min_acks'], 'replica')}"]
    return []


def _about_lsm(figures: dict[str, Any] | None) -> list[str]:
    """Return lines on the lsm engine's levels and memory, and on whether writers are throttled."""
    if figures is None:
        return []
    levels = [
        f"level {level['level']}: {_count(level['tables'], 'table')}, {size_text(level['bytes'])}"
        for level in figures["levels"]
    ]
    memtable, memory = figures["memtable"], figures["memory"]
    out = [
        f"  lsm:   {'; '.join(levels) or 'no tables yet'}",
        f"         memtables of {size_text(memtable['limit_bytes'])}, "
        f"{size_text(memory['limit_bytes'])} of memory in all",
    ]
    debt, throttle = figures.get("compaction_debt_bytes", 0), figures.get("throttle", 0.0)
    if debt:
        out.append(f"         {size_text(debt)} to compact; writers are delayed {throttle:.0%}")
    return out


def _count(count: int, noun: str) -> str:
    return f"{count:,} {noun}" if count == 1 else f"{count:,} {noun}s"
