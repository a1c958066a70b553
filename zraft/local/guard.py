"""A script that kills a node once the process that started them both has exited: `guard.py PARENT NODE`.

A thread in the node would not do, because the node may be paused. It polls, because a fork of the parent would keep
a pipe open, and PDEATHSIG fires when the starting thread ends.
"""

import os
import signal
import sys
import time
from contextlib import suppress

if __name__ == "__main__":
    parent, node = map(int, sys.argv[1:])
    with suppress(OSError):
        while os.getppid() == parent:
            os.kill(node, 0)  # fails once the node is gone, so that a later process with its ID is safe
            time.sleep(0.1)
        os.killpg(node, signal.SIGKILL)  # the group, because the node's command may be a wrapper
