"""deploy/zraft-env on a machine without a running node, and the mistakes that it must survive."""

import fcntl
import json
import shutil
import subprocess
import sys

import pytest

from tests.cluster.runbooks.host import SECONDS
from tests.cluster.runbooks.machine import Machine
from tests.cluster.runbooks.manual import ROOT, blocks
from tests.cluster.runbooks.packages import install_python
from tests.cluster.runbooks.stand_in import install
from tests.cluster.runbooks.terminal import Operator

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="requires Linux")

REPORT_PATHS = """
import json, sys
print(flush=True)
input()
import zraft
assert len(set(sys.path)) == len(sys.path)
print(json.dumps([sys.prefix, sys.exec_prefix, sys.executable, zraft.__file__]))
"""


class Shell:
    def __init__(self, machine):
        self.machine, self.link, self._operator = machine, machine.link, Operator("once")
        self.checkout = machine.check_out(ROOT)
        self.run(blocks("Upgrade a machine")[0])

    def run(self, command):
        return self._operator.once(self.machine, command.replace("PATH_OF_THE_CHECKOUT", str(self.checkout)))

    def fail(self, command, message):
        self._operator.fail(self.machine, command.replace("PATH_OF_THE_CHECKOUT", str(self.checkout)), message)

    def build(self, name):
        return self.run(f"zraft-env build {name} PATH_OF_THE_CHECKOUT")

    def environment(self, name):
        return self.link.with_name(f"zraft-{name}")

    def entries(self):
        return sorted(path.name for path in self.link.parent.iterdir())


@pytest.fixture
def shell(tmp_path, cleanup):
    machine = Machine(tmp_path / "machine", "127.0.0.1", tmp_path)
    cleanup.callback(machine.close)
    return Shell(machine)


def test_a_process_that_was_started_through_the_link_keeps_its_environment(shell):
    shell.build("a")
    shell.build("b")
    shell.run("zraft-env switch b")
    options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([shell.link / "bin/python", "-I", "-c", REPORT_PATHS], **options) as process:
        process.stdout.readline()
        assert "to switch back: zraft-env switch b\n" in shell.run("zraft-env switch a")
        paths = json.loads(process.communicate("\n", SECONDS)[0])
    assert all(f"{path}/".startswith(f"{shell.environment('b')}/") for path in paths), paths


def test_a_directory_in_the_place_of_the_link_is_refused_until_it_is_moved(shell):
    shell.run("python3 -m venv /opt/zraft")
    shell.build("a")
    before = set(shell.link.parent.rglob("*"))
    shell.fail("zraft-env switch a", "is not a symbolic link")
    assert set(shell.link.parent.rglob("*")) == before
    shell.run("mv /opt/zraft old && zraft-env switch a")
    assert shell.link.readlink() == shell.environment("a")


def test_a_process_is_found_by_the_files_that_it_has_mapped(shell):
    """A program that was found on the PATH does not have the environment in its arguments."""
    shell.build("a")
    shell.build("a.1")
    program = "import mmap, sys; file = open(sys.argv[1], 'r+b'); held = mmap.mmap(file.fileno(), 0); print(); input()"
    command = [sys.executable, "-uc", program, shell.environment("a.1") / "pyvenv.cfg"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        shell.fail("zraft-env remove a.1", f"{process.pid} {sys.executable}")
        shell.run("zraft-env remove a")  # its path is a prefix of the one in use
        process.communicate(b"\n", SECONDS)
    shell.run("zraft-env remove a.1")
    assert shell.entries() == []


def test_a_failed_or_interrupted_build_cannot_be_selected_and_can_be_repeated(shell):
    shell.build("a")
    shell.run("zraft-env switch a")
    shell.machine.packages.has_index = False
    shell.fail("zraft-env build b PATH_OF_THE_CHECKOUT", "could not build")
    assert shell.entries() == ["zraft", "zraft-a"]
    shell.fail("zraft-env switch b", "is not built; these are: a\n")

    shell.machine.packages.has_index = True
    install(shell.machine.root / "bin", "sync", "kill -KILL $PPID")
    shell.fail("zraft-env build b PATH_OF_THE_CHECKOUT", "")
    shell.fail("zraft-env switch b", "is not built; these are: a\n")
    install(shell.machine.root / "bin", "sync", "")
    shell.build("b")
    shell.run("zraft-env switch b")
    assert shell.link.readlink() == shell.environment("b")
    assert not list(shell.environment("a").glob("zraft*")), "the link was created inside the old environment"


def test_a_build_that_was_interrupted_after_its_first_directory_can_be_repeated(shell):
    shell.environment("a").mkdir()
    assert "built" in shell.build("a")


def test_the_current_environment_is_neither_built_over_nor_removed(shell):
    shell.build("a")
    shell.run("zraft-env switch a")
    shell.fail("zraft-env build a PATH_OF_THE_CHECKOUT", "already exists")
    shell.fail("zraft-env remove a", "is the current environment")
    assert "already points" in shell.run("zraft-env switch a")


def test_a_repeated_removal_deletes_what_an_interrupted_one_has_left(shell):
    shell.run("mkdir -p /opt/zraft.removed/lib")
    shell.fail("zraft-env remove a", "is not an environment")
    assert shell.entries() == []


def test_the_check_runs_as_the_user_of_the_node_and_a_failure_changes_nothing(shell):
    shell.build("a")
    programs = shell.environment("a") / "bin"
    install(programs, "zraft-node", 'echo "broken for $USER" >&2; exit 1')
    shell.fail("zraft-env switch a", "broken for nobody")

    shell.run("mkdir /etc/zraft && touch /etc/zraft/node.yaml")
    install(programs, "zraft-node", '[ "$1" = --help ] && exec echo --check; echo "$USER: $*"; exit 1')
    shell.fail("zraft-env switch a", f"zraft: --check {shell.machine.config}")
    assert shell.entries() == ["zraft-a"]


def test_every_user_can_read_an_environment_whatever_the_umask(shell):
    shell.run("umask 077 && zraft-env build a PATH_OF_THE_CHECKOUT")
    [pin] = shell.environment("a").rglob("00-zraft-env.start")
    paths = shell.environment("a"), pin.parent, pin, pin.with_name("_zraft_env.py")
    assert [path.stat().st_mode & 0o777 for path in paths] == [0o755, 0o755, 0o644, 0o644]


@pytest.mark.parametrize(("extra", "packages"), [("", ""), ("[web]", "aiohttp"), ("[etcd]", "aiohttp protobuf")])
def test_a_build_keeps_the_extras_and_names_other_missing_packages(shell, extra, packages):
    shell.run(f"zraft-env build a 'PATH_OF_THE_CHECKOUT{extra}' shop && zraft-env switch a")
    assert f"are not in {shell.environment('b')}: shop\n" in shell.build("b")
    installed = {path.name.partition("-")[0] for path in shell.environment("b").rglob("*.dist-info")}
    assert installed == {"zraft", *packages.split()}


@pytest.mark.parametrize(
    ("current", "named", "packages"),
    [("etcd", "web", "aiohttp protobuf"), ("web", "etcd", "aiohttp protobuf"), ("etcd", "", "")],
)
def test_named_extras_are_added_and_only_an_empty_list_drops_them(shell, current, named, packages):
    shell.run(f"zraft-env build a 'PATH_OF_THE_CHECKOUT[{current}]' && zraft-env switch a")
    shell.run(f"zraft-env build b 'PATH_OF_THE_CHECKOUT[{named}]'")
    installed = {path.name.partition("-")[0] for path in shell.environment("b").rglob("*.dist-info")}
    assert installed == {"zraft", *packages.split()}


def test_a_build_neither_changes_the_checkout_nor_keeps_a_copy(shell):
    (shell.checkout / "build/lib").mkdir(parents=True)
    (shell.checkout / "build/lib/removed.py").touch()
    (shell.checkout / "notes").touch()
    before = set(shell.checkout.rglob("*"))
    install(shell.machine.root / "bin", "sync", 'stat -c "mode %a" "$2/incomplete"')
    assert "mode 700" in shell.build("a")
    assert set(shell.checkout.rglob("*")) == before
    assert not list(shell.link.parent.rglob("notes"))


def test_an_interrupted_build_leaves_no_credentials_or_backups(shell):
    shell.run("cd PATH_OF_THE_CHECKOUT && mkdir auth venv && touch own.md auth/own.{key,pem} own.backup")
    shell.run("touch PATH_OF_THE_CHECKOUT/venv/{pyvenv.cfg,own.py}")
    install_python(shell.machine.root / "bin", "kill -KILL $PPID")
    shell.fail("zraft-env build a PATH_OF_THE_CHECKOUT", "")
    assert [path.name for path in shell.environment("a").rglob("own.*")] == ["own.md"]


def test_a_build_does_not_use_the_python_of_an_environment(shell):
    """After an upgrade of the operating system, that Python is about to be removed."""
    for environment in (shell.link, shell.environment("old")):
        install_python(environment / "bin", "exit 1")
    shell.run("PATH=/opt/zraft/bin:/opt/zraft-old/bin:$PATH zraft-env build a PATH_OF_THE_CHECKOUT")


def test_a_build_does_not_depend_on_an_activated_virtualenv(shell):
    """The new environment must outlive that virtualenv."""
    install_python(shell.machine.root / "base", 'echo "started as $0"; exit 1')
    shell.run(f"mkdir -p venv/bin && ln -s {shell.machine.root}/base/python3 venv/bin/")
    command = "PATH=$PWD/venv/bin:$PATH zraft-env build a PATH_OF_THE_CHECKOUT"
    shell.fail(command, f"started as {shell.machine.root}/base/python3")


def test_a_build_passes_over_an_old_python(shell):
    programs = shell.machine.root / "programs"
    install_python(programs, "exit 1", version=(3, 11))
    for tool in ("bash", "chmod", "flock", "mkdir", "mv", "realpath", "rm", "sort", "tar", "tr", "xargs"):
        (programs / tool).symlink_to(shutil.which(tool))
    command = f"PATH={programs} /usr/local/sbin/zraft-env build a PATH_OF_THE_CHECKOUT"
    shell.fail(command, "no Python 3.15 or later is on the PATH")
    install_python(programs, 'echo "started as $0"; exit 1', name="python3.15")
    shell.fail(command, f"started as {programs}/python3.15")


def test_bad_arguments_change_nothing(shell):
    shell.run("mkdir -p /opt/zraft-checkout/build")
    for arguments, message in {
        "": "usage",
        "build a": "usage",
        "switch a b": "usage",
        "build a /opt/zraft-checkout": "is not a checkout",
        "build checkout PATH_OF_THE_CHECKOUT": "already exists",
        "remove checkout": "is not an environment",
        "remove ''": "is not a valid name",
        "switch /opt/zraft-a": "is not a valid name",
    }.items():
        shell.fail(f"zraft-env {arguments}", message)
    assert [path.name for path in shell.link.parent.rglob("*")] == ["zraft-checkout", "build"]


def test_only_one_command_runs_at_a_time(shell):
    with open(shell.machine.root / "usr/local/sbin/zraft-env") as script:
        fcntl.flock(script, fcntl.LOCK_EX)
        shell.fail("zraft-env build a PATH_OF_THE_CHECKOUT", "another zraft-env is running")
