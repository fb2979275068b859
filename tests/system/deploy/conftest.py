"""The fixtures of `make test-deploy`."""

from tests.system.network.conftest import net

__all__ = ["net"]
