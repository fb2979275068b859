"""This release of marram, and the oldest one that it works beside.

pyproject.toml reads the release from here. Not here: the versions of the protocols between servers
(cluster/replication/messages.py).
"""

from __future__ import annotations

__version__ = "0.11.0"

PREVIOUS = "0.10.0"
"""The previous release. Servers and owners that are older than it are refused."""

CANNOT_MIX = f"marram {__version__} cannot work beside a release before {PREVIOUS}"
HOW_TO_UPGRADE = f"Stop all processes for the upgrade, or upgrade to {PREVIOUS} first"


def is_too_old(version: str) -> bool:
    """Whether a release is older than PREVIOUS. False if `version` is not a release's number.

    >>> is_too_old("0.9.0"), is_too_old(PREVIOUS), is_too_old("")
    (True, False, False)
    """
    theirs, oldest = version.split(".")[:2], PREVIOUS.split(".")[:2]
    return all(map(str.isdecimal, theirs)) and [*map(int, theirs)] < [*map(int, oldest)]


def version_in(info: bytes) -> str:
    """Return the release that a reply to INFO names; "" if it names none."""
    return info.partition(b"\nmarram_version:")[2].partition(b"\r")[0].decode(errors="replace")
