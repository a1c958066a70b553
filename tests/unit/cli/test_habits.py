"""What users of etcdctl, consul and redis-cli type: it works, or its error names the zraft way."""

import re
import shlex

import click
import pytest

from tests.unit.cli.fake_client import report
from tests.unit.cli.programs import run_chaos, run_cli
from tests.wording import mentions
from zraft.cli import main
from zraft.cli.habits import HABITS

WORKS, FAILED, USAGE, UNAVAILABLE = range(4)

TYPED = [
    # etcdctl
    ("snapshot save out.db", USAGE, "unknown node 'save' ... backup FILE"),
    ("snapshot status out.db", USAGE, "inspect FILE"),
    ("snapshot n9", UNAVAILABLE, "unknown node 'n9' ... n1, n2"),
    ("get --prefix config/", USAGE, "'--prefix' ... range PREFIX"),
    ("get config/ --prefix=true", USAGE, "'--prefix' ... range PREFIX"),
    ("get a b", USAGE, "(b) ... range PREFIX"),
    ("get k --rev=4", USAGE, "--revision N"),
    ("get k --consistency=s", USAGE, "--stale"),
    ("get k -w json", USAGE, "-o json"),
    ("put k v", USAGE, "'put' ... set KEY VALUE"),
    ("del k", USAGE, "delete KEY"),
    ("watch -n 1 config/", USAGE, "--prefix ... --no-prefix"),
    ("watch -n 1 --no-prefix config/", WORKS, "set ... config/"),
    ("watch k --prev-kv", USAGE, "--previous"),
    ("lease timetolive 7", USAGE, "lease show ID"),
    ("lease keep-alive 7", USAGE, "lease renew ID"),
    ("member list", USAGE, "members list"),
    ("member add n4 --peer-urls=x", USAGE, "members add ID"),
    ("endpoint health", USAGE, "zraft-cli health"),
    ("endpoint status", USAGE, "zraft-cli status"),
    ("move-leader 1", USAGE, "leader transfer"),
    ("--endpoints=a:1 get k", USAGE, "-e HOST:PORT"),
    ("--user root:hunter2 get k", USAGE, "--credentials"),
    ("set k v --ttl 10s", WORKS, "7"),
    ("help", WORKS, "Usage: zraft-cli [OPTIONS] ... COMMAND"),
    ("help lease grant", WORKS, "Usage: zraft-cli lease grant"),
    ("help set -- k", WORKS, "Usage: zraft-cli set"),
    # consul
    ("kv put k v", USAGE, "set KEY VALUE"),
    ("get -token=hunter2 k", USAGE, "No such option"),
    ("delete -recurse config/", USAGE, "delete --prefix PREFIX"),
    ("operator raft list-peers", USAGE, "members list"),
    ("set k @keys.yaml", WORKS, "7"),
    ("set k my hunter2", USAGE, "needs quotes"),
    ("set k @alice", WORKS, "7"),
    # redis-cli
    ("keys '*'", USAGE, "range --keys-only PREFIX"),
    ("KEYS 'config/*'", USAGE, "range --keys-only PREFIX"),
    ("range 'config/*'", USAGE, "not a wildcard"),
    ("watch -n 1 'config/*'", USAGE, "not a wildcard"),
    ("watch -n 1 --prefix 'config/*'", USAGE, "not a wildcard"),
    ("watch -n 1 --no-prefix 'config/*'", WORKS, "set ... config/*"),
    ("watch -n 1 'certs/*.example.com'", WORKS, "set ... certs/*.example.com"),
    ("get 'config/*'", FAILED, "not a wildcard"),
    ("delete --prefix 'config/*'", FAILED, "not a wildcard"),
    ("range", WORKS, "config/color ... blue"),
    ("set k v EX 10", USAGE, "set --ttl"),
    ("set k v NX", USAGE, "cas --absent"),
    ("TTL k", USAGE, "remaining time ... get KEY -o json"),
    ("INCRBY k 5", USAGE, "increment KEY --by N"),
    ("PING", USAGE, "zraft-cli health"),
    ("-p 1 get k", USAGE, "-e HOST:PORT"),
    ("-a hunter2 get k", USAGE, "--credentials"),
    ("-x set k", USAGE, "stdin ... - as VALUE"),
    ("--scan --pattern 'a*'", USAGE, "range PREFIX"),
    # zraft's other programs
    ("zraft-chaos kill-actor leader applier", WORKS, "killed applier of n1"),
    # typing errors
    ("statsu", USAGE, "'status'?"),
    ("range --limt 1", USAGE, "Did you mean ... '--limit'"),
]


@pytest.fixture(autouse=True)
def _setting(client, tmp_path, monkeypatch):
    client.data[b"config/color"] = b"blue"
    before, after = (report("n1", 1, role="leader", actors={"applier": {"incarnation": n}}) for n in (1, 2))
    client.reports[0] = before
    client.inject_fault = lambda *_, **_options: client.reports.__setitem__(0, after)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "keys.yaml").write_text("# keys\na: 1\n")


@pytest.mark.parametrize(("line", "status", "facts"), TYPED, ids=[line for line, *_ in TYPED])
def test_a_habit_works_or_gets_the_right_hint(client, line, status, facts):
    run = run_chaos if line.startswith("zraft-chaos ") else run_cli
    result = run(*shlex.split(line.removeprefix("zraft-chaos ")))
    assert result.exit_code == status and mentions(result.stdout + result.stderr, facts), result.output
    assert "hunter2" not in result.output
    if status == USAGE or line.startswith("help"):
        assert result.stderr.count("\n") == (status == USAGE) and list(client.data) == [b"config/color"]


@pytest.mark.parametrize("line", ["get --xyz k", "set k v -x", "range --xyz", "status --xyz", "xyz", "set k v w"])
def test_an_unknown_mistake_gets_no_guess(line):
    result = run_cli(*line.split())
    assert re.fullmatch(r"zraft-cli: [^.`?]* \(see \S*zraft-cli( \w+)? --help\)\n", result.stderr), result.stderr


@pytest.mark.parametrize("line", ["set k @alice", "set k keys.yaml", "range config/", "range none/", "range '*'"])
def test_ordinary_commands_get_no_note(client, line):
    client.data[b"*"] = b"a key"
    assert run_cli(*shlex.split(line)).stderr == ""


def test_no_habit_is_a_valid_command():
    """The advice for it would never be shown, as after a command of that name is added."""
    for habit, advice in HABITS.items():
        words = habit.replace("... -", "status -").replace("...", "x y").split()
        words = ["KEYS"] if habit == "keys" else words  # in lowercase, it is an alias of `auth`
        if words[0] == "set" and not words[1].startswith("-"):
            words[1:1] = ["k", "v"]
        assert advice in run_cli(*words).stderr, habit


def test_all_advice_names_existing_commands_and_options():
    for line in {line for advice in HABITS.values() for line in re.findall("`zraft-cli ([^`]*)`", advice)}:
        command, options = main.cli, set()
        for word in line.split():
            options |= {name for parameter in command.params for name in parameter.opts}
            if word.startswith("-"):
                assert word in {*options, "--"}, line
            elif isinstance(command, click.Group) and word.islower():
                command = command.commands[word]
        assert line == "--version" or not isinstance(command, click.Group), line
