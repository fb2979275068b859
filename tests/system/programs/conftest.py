"""The fixtures of `make test-programs`."""

from tests.system.network.conftest import net

__all__ = ["net"]
