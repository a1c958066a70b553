"""Signals, descriptors, the terminal and job control of a command under `zraft-cli lock`, with a stub for the lock."""

import os
import pty
import select
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.sampling import sampled
from zraft.local.cluster import eventually

# The fixture `terminal` forks only to start a shell.
pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.*forkpty:DeprecationWarning:pty")]

WRAPPER = """
import os, signal, subprocess, sys, time
from zraft.cli.client_commands.child.runs import run_locked
from zraft.cli.shared.program import cleanup_on_signals

class Lock:
    key, token, lost, lost_reason, ttl = b"a/1", 1, False, None, 60
    valid_until = property(lambda self: time.monotonic() + self.ttl)

exec(os.environ.get("SETUP", ""))
with cleanup_on_signals():
    sys.exit(run_locked(Lock(), "a", Lock.ttl, ["sh", "-c", sys.argv[1]]))
"""
SLEEPER = "sh -c 'echo ready; exec sleep 60'; true"
BLOCK = "exec cat ~/ready ~/fifo"
"""Prints and then blocks in one process: a shell may drop a SIGINT that arrives while it starts a program."""


def start(script, setup="", **options):
    command, environment = [sys.executable, "-c", WRAPPER, script], {**os.environ, "SETUP": setup}
    return subprocess.Popen(
        command, env=environment, stdout=subprocess.PIPE, text=True, start_new_session=True, **options
    )


def finish(process):
    """Return the output and the status. This waits for every process that has inherited stdout."""
    return process.communicate(timeout=30)[0], process.returncode


def test_the_status_of_the_command_is_returned_with_faulthandler_enabled(monkeypatch):
    monkeypatch.setenv("PYTHONFAULTHANDLER", "1")
    assert finish(start("exit 7")) == ("", 7)


@pytest.mark.parametrize("name", sampled(["INT", "TERM", "HUP", "QUIT", "USR1", "USR2", "ALRM", "WINCH"], ["TERM"]))
def test_a_signal_is_forwarded(name):
    script = f"ulimit -c 0; trap 'exit 9' {name}; kill -{name} $PPID; for _ in $(seq 200); do sleep 0.1; done"
    assert finish(start(script, f"signal.signal(signal.SIG{name}, signal.SIG_DFL)")) == ("", 9)


@pytest.mark.parametrize(
    ("number", "status"), sampled([(signal.SIGTERM, 143), (signal.SIGALRM, 142), (signal.SIGKILL, -9)], every=3)
)
def test_the_children_of_a_script_end_with_the_job(number, status):
    process = start(SLEEPER)
    assert process.stdout.readline() == "ready\n"
    os.killpg(process.pid, number)
    assert finish(process) == ("", status)


@pytest.mark.parametrize(("number", "status"), [(signal.SIGTERM, 143), (signal.SIGKILL, -9)])
def test_a_signal_that_arrives_while_the_command_starts_ends_it(number, status):
    setup = f"""
from zraft.cli.client_commands.child.watchdog_client import CommandWatchdog as Watchdog
read = Watchdog._read_report
def interrupt(self):
    Watchdog._read_report = read
    os.kill(os.getpid(), {number:d})
    return read(self)
Watchdog._read_report = interrupt
"""
    assert finish(start("exec sleep 60", setup)) == ("", status)


def test_the_command_does_not_run_on_without_its_watchdog():
    setup = "from zraft.cli.client_commands.child.process import Child; Child.poll = lambda self: self.watchdog.kill()"
    assert "the watchdog process was killed" in finish(start(SLEEPER, setup, stderr=subprocess.STDOUT))[0]


def test_ignored_signals_stay_ignored():
    setup = "signal.signal(signal.SIGHUP, signal.SIG_IGN); signal.signal(signal.SIGCHLD, signal.SIG_IGN)"
    assert finish(start("kill -HUP $$ $PPID; sleep 0.3; exit 7", setup)) == ("", 7)


@pytest.mark.thorough
def test_background_processes_end_with_the_command():
    assert finish(start("sleep 60 & exit 7")) == ("", 7)


on_linux = pytest.mark.skipif(sys.platform != "linux", reason="descendants are found in /proc")
WORK = "timeout 60 sh -c 'echo ready; exec sleep 60'"
"""`timeout` starts a process group of its own."""


@on_linux
@pytest.mark.parametrize(
    ("script", "number", "status"),
    [
        (f"{WORK}; true", signal.SIGKILL, -9),
        (f"{WORK}; true", signal.SIGTERM, 143),  # the script ends first, which orphans the work
        (f"env -i {WORK}; true", signal.SIGKILL, -9),
    ],
)
def test_descendants_in_other_process_groups_end_with_the_job(script, number, status):
    process = start(script)
    assert process.stdout.readline() == "ready\n"
    process.send_signal(number)
    assert finish(process) == ("", status)


@on_linux
def test_a_descendant_that_was_orphaned_earlier_ends_with_the_job():
    process = start(f"({WORK} &); echo ready; exec sleep 60")
    assert [process.stdout.readline() for _ in range(2)] == ["ready\n"] * 2
    process.kill()
    assert finish(process) == ("", -9)


@on_linux
def test_an_orphan_without_the_inherited_environment_ends_with_the_command():
    """A process that sets its title overwrites its environment in /proc too."""
    process = start(f"env -i {WORK} & read _", stdin=subprocess.PIPE)
    assert process.stdout.readline() == "ready\n"
    assert finish(process) == ("", 1)


@on_linux
def test_as_the_first_process_of_a_container_it_inherits_no_zombie_to_wait_for():
    setup = """
import atexit, ctypes
assert ctypes.CDLL(None).prctl(36, 1, 0, 0, 0) == 0  # a subreaper inherits orphans, like process 1
def report_children():
    try:
        print(os.wait())
    except ChildProcessError:
        print("no children")
atexit.register(report_children)
"""
    process = start(f"{WORK} & read _", setup, stdin=subprocess.PIPE)
    assert process.stdout.readline() == "ready\n"
    assert finish(process) == ("no children\n", 1)


@on_linux
def test_a_descendant_that_ignores_sigterm_is_killed_after_its_parent_has_ended():
    process = start("env -i timeout 60 sh -c 'trap \"\" TERM; echo ready; exec sleep 60'; true", "Lock.ttl = 3")
    assert process.stdout.readline() == "ready\n"
    process.kill()
    assert finish(process) == ("", -9)


@on_linux
def test_a_detached_descendant_and_the_other_processes_of_the_session_keep_running():
    setup = (
        "print(subprocess.Popen(['sleep', '60'], stdout=subprocess.DEVNULL, stderr=subprocess.STDOUT).pid, flush=True)"
    )
    process = start("setsid sh -c 'echo $$; exec sleep 60 >/dev/null 2>&1' & wait", setup, stderr=subprocess.PIPE)
    pids = [int(process.stdout.readline()) for _ in range(2)]
    process.kill()
    process.communicate(timeout=30)  # the watchdog has inherited stderr, so this waits for it
    commands = [Path(f"/proc/{pid}/cmdline").read_bytes() for pid in pids]
    for pid in pids:
        os.kill(pid, signal.SIGKILL)
    assert commands == [b"sleep\x0060\0"] * 2


def test_renewals_extend_the_deadline():
    assert finish(start("sleep 2", "Lock.ttl = 2")) == ("", 0)


def test_descriptors_are_inherited():
    with open(__file__) as file:
        process = start(f"cat /dev/fd/{file.fileno()}", pass_fds=[file.fileno()])
    assert finish(process) == (Path(__file__).read_text(), 0)


class Terminal:
    def __init__(self, descriptor):
        self.descriptor = descriptor
        self.unread = ""

    def type(self, keys, expected):
        """Return what is shown before the expected text."""
        os.write(self.descriptor, keys.encode())
        while expected not in self.unread:
            assert select.select([self.descriptor], [], [], 30)[0], f"no {expected!r} in {self.unread!r}"
            self.unread += os.read(self.descriptor, 1000).decode()
        before, _, self.unread = self.unread.partition(expected)
        return before


@pytest.fixture
def terminal(tmp_path):
    """An interactive bash, with the commands `lock SCRIPT` and `lock-in-script SCRIPT`."""
    bash = shutil.which("bash") or pytest.skip("requires bash")
    scripts = {"lock": 'exec "$PYTHON" -c "$WRAPPER" "$1"', "lock-in-script": 'lock "$1"; s=$?; echo went on; exit $s'}
    for name, script in scripts.items():
        (tmp_path / name).write_text(f"#!{bash}\n{script}\n")
        (tmp_path / name).chmod(0o755)
    (tmp_path / "ready").write_text("ready\n")
    os.mkfifo(tmp_path / "fifo")
    variables = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "PYTHON": sys.executable, "WRAPPER": WRAPPER}
    shell, descriptor = pty.fork()
    if shell == 0:
        os.execve(bash, [bash, "--norc", "--noediting", "-ib"], {**variables, "PS1": "[$?]>", "HOME": str(tmp_path)})
    try:
        terminal = Terminal(descriptor)
        terminal.type("", "[0]>")
        terminal.type("stty -echo\n", "[0]>")
        yield terminal
    finally:
        os.close(descriptor)
        os.kill(shell, signal.SIGKILL)
        os.waitpid(shell, 0)


alone_and_in_a_script = pytest.mark.parametrize("lock", ["lock", "lock-in-script"])
with_and_without_input = pytest.mark.parametrize(("read", "line"), [("", ""), ("read _;", "line\n")])


@alone_and_in_a_script
def test_ctrl_c_reaches_the_command_once(terminal, lock):
    script = "trap 'echo caught; n=5' INT; n=300; echo ready; while [ $((n -= 1)) != 0 ]; do sleep 0.1; done"
    terminal.type(f"{lock} {shlex.quote(script)}\n", "ready")
    assert terminal.type("\x03", "[0]>").count("caught") == 1


@with_and_without_input
def test_ctrl_c_also_ends_the_calling_script(terminal, read, line):
    terminal.type(f"lock-in-script '{read} {BLOCK}'\n{line}", "ready")
    assert "went on" not in terminal.type("\x03", "[130]>")


@alone_and_in_a_script
@with_and_without_input
def test_ctrl_z_and_fg(terminal, lock, read, line):
    pid = terminal.type(f"{lock} '{read} echo $$; {BLOCK}'\n{line}", "ready").strip()
    for _ in range(2):
        terminal.type("\x1a", "]>")
        eventually("the command stops", lambda: is_stopped(pid))
        terminal.type("fg\n", lock)
        eventually("the command continues", lambda: not is_stopped(pid))
    terminal.type("\x03", "[130]>")


def is_stopped(pid):
    return b"T" in subprocess.check_output(["ps", "-o", "stat=", "-p", pid])


@alone_and_in_a_script
def test_a_background_job_stops_for_input(terminal, lock):
    terminal.type(f"{lock} 'read status; exit $status' &\n", "Stopped")
    terminal.type("fg\n7\n", "[7]>")


def test_a_pager_and_the_command_share_the_terminal(terminal):
    pager = "sh -c 'read a; read b </dev/tty; echo $a-$b'"
    terminal.type(f"lock 'read a; while echo $a; do sleep 0.1; done' | {pager}\none\ntwo\n", "one-two")
    terminal.type("", "]>")


def test_a_script_gets_the_terminal_back(terminal):
    terminal.type("sh -c 'lock \"read _\"; read status; exit $status'\nline\n7\n", "[7]>")
