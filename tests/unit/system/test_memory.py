"""The memory limits from which the default quota is derived."""

import resource
import subprocess
import sys

import pytest

from zraft.system import memory
from zraft.system.memory import MIB

UNLIMITED = 9223372036854771712
LIMITED_PARENT = "cache 1\nhierarchical_memory_limit 500\nhierarchical_memsw_limit 2\ntotal_rss 3"


@pytest.mark.parametrize(
    ("group", "root", "kind", "files"),
    [
        ("0::/a/b", "/", "cgroup2", {"a/b/memory.max": "max", "a/memory.max": 500, "c/memory.max": 1}),
        ("0::/", "/", "cgroup2", {"memory.max": 900, "memory.high": 500}),
        ("4:memory:/a\n3:cpu:/c\n0::/", "/", "cgroup", {"a/memory.limit_in_bytes": 500, "c/memory.limit_in_bytes": 1}),
        ("4:memory:/docker/a", "/docker/a", "cgroup", {"memory.limit_in_bytes": 500}),
        ("4:memory:/task/a", "/task/a", "cgroup", {"memory.limit_in_bytes": UNLIMITED, "memory.stat": LIMITED_PARENT}),
    ],
)
def test_cgroup_limits(tmp_path, group, root, kind, files):
    assert list(memory.cgroup_limits(tmp_path)) == []
    mounts = f"30 25 0:26 {root} {tmp_path} rw shared:4 - {kind} {kind} rw"
    for name, text in {"cgroup": group, "mountinfo": mounts, **files}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    assert min(memory.cgroup_limits(tmp_path)) == 500


@pytest.mark.parametrize(("limited", "usable"), [(resource.RLIMIT_DATA, 100), (resource.RLIMIT_AS, 25)])
def test_rlimits(monkeypatch, limited, usable):
    unlimited = resource.RLIM_INFINITY
    monkeypatch.setattr(resource, "getrlimit", lambda kind: (100 * MIB if kind == limited else unlimited, unlimited))
    assert memory.usable_memory_bytes() == usable * MIB


@pytest.mark.parametrize(("usable", "quota"), [(256, 16), (600, 104), (4096, 1269)])
def test_default_quota(usable, quota):
    assert memory.default_quota_bytes(usable * MIB, 32 * MIB) == quota * MIB


@pytest.mark.parametrize(
    ("usable", "quota", "expected"),
    [(256, None, "only 256 MiB"), (512, None, ""), (512, 74 * MIB, ""), (512, 300 * MIB, f"lower it to {74 * MIB}")],
)
def test_too_little_memory_causes_a_warning(usable, quota, expected):
    warning = memory.memory_warning(usable * MIB, 32 * MIB, quota)
    assert expected in warning and bool(warning) == bool(expected)


@pytest.mark.slow
@pytest.mark.parametrize(
    "error",
    [
        "ModuleNotFoundError(\"No module named '_ctypes'\")",
        "ImportError('libffi.so.8: cannot open shared object file')",
    ],
    ids=["not built", "library missing"],
)
def test_a_node_does_not_need_ctypes(error, tmp_path):
    (tmp_path / "ctypes.py").write_text(f"raise {error}")
    program = "import sys; sys.path.insert(0, sys.argv[1]); import zraft.node.process as p; p.release_large_blocks()"
    done = subprocess.run([sys.executable, "-c", program, tmp_path], capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")
