"""Runs a test in new user and network namespaces, where it can configure networks without privileges."""

import os
import shutil
import subprocess
import sys

from tests.prerequisites import missing

# The user ID is not mapped, because root may not map itself without capabilities.
UNSHARE = ["unshare", "--user", "--net", "--keep-caps"]
INSIDE = "ZRAFT_IN_USER_NAMESPACE"


def in_user_namespace(test):
    """Decorate a test without parameters. It runs in another pytest process, which also creates its fixtures."""
    if os.environ.get(INSIDE):
        return test

    def run_inside(request, tmp_path):
        if not (shutil.which("unshare") and shutil.which("ip") and os.access("/dev/net/tun", os.R_OK | os.W_OK)):
            missing("requires unshare, iproute2 and /dev/net/tun")
        if subprocess.run([*UNSHARE, "ip", "link", "set", "lo", "up"], capture_output=True).returncode:
            missing("requires unprivileged user namespaces")
        arguments = [f"{request.path}::{request.node.name}", f"--basetemp={tmp_path / 'inside'}", "--timeout=100"]
        done = subprocess.run([*UNSHARE, sys.executable, "-m", "pytest", *arguments], env={**os.environ, INSIDE: "1"})
        assert done.returncode == 0, "the test failed in the namespace; see the captured output"

    return run_inside
