"""Compatibility import path for :mod:`lictor.runtime.system`."""

from lictor.runtime.system import SystemClock, SystemDisk, SystemNetwork, system_runtime

__all__ = ["SystemClock", "SystemDisk", "SystemNetwork", "system_runtime"]
