"""The public import path of the fault injection functions in `zraft.faults.inject`."""

from zraft.faults.inject import *  # noqa: F403
