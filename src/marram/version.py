"""The version of marram, for code that cannot import the package itself."""

from __future__ import annotations

__version__ = "0.11.0"
