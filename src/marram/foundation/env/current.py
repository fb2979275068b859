"""`system`: the module for this operating system, linux.py or macos.py."""

import sys
from typing import TYPE_CHECKING

if TYPE_CHECKING or sys.platform != "darwin":
    from marram.foundation.env import linux as system
else:
    from marram.foundation.env import macos as system

__all__ = ["system"]
