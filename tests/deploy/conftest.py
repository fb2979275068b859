"""The fixtures of `make test-deploy`."""

from tests.network.conftest import net

__all__ = ["net"]
