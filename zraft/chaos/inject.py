"""The public import path of the fault injection functions in `zraft.node.faults.inject`."""

from zraft.node.faults.inject import *  # noqa: F403
