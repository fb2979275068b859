"""The fixtures of `make test-soak`."""

from tests.network.conftest import net

__all__ = ["net"]
