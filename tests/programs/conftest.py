"""The fixtures of `make test-programs`."""

from tests.network.conftest import net

__all__ = ["net"]
