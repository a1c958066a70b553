"""The configuration file: accepted values, defaults and error messages."""

import re
from pathlib import Path

import pytest
import yaml
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.sampling import examples
from tests.wording import facts, mentions
from zraft.errors import ConfigError
from zraft.node.config import ACTORS, Addresses, Config, load_config
from zraft.node.config.settings import DEFAULT_THREADS, NEWER_ACTORS

ROOT = Path(__file__).resolve().parents[4]
THREE = {f"n{i}": {"client": f"tcp://127.0.0.1:710{i}", "peer": f"tcp://127.0.0.1:720{i}"} for i in (1, 2, 3)}


def base(**changes):
    return {"node": "n1", "data_dir": "var/n1", "cluster": THREE, **changes}


def load(directory, fields):
    path = directory / "node.yaml"
    path.write_text(fields if isinstance(fields, str) else yaml.safe_dump(fields, sort_keys=False), encoding="utf-8")
    return load_config(path)


def error_for(directory, fields):
    with pytest.raises(ConfigError) as caught:
        load(directory, fields)
    message = str(caught.value)
    assert "\n" not in message
    assert message.startswith(str(directory / "node.yaml"))
    return message.removeprefix(str(directory / "node.yaml"))


def test_a_minimal_file_gets_the_defaults(tmp_path):
    config = load(tmp_path, base())
    assert config == Config(
        node="n1",
        data_dir=tmp_path / "var" / "n1",
        cluster={node: Addresses(**addresses) for node, addresses in THREE.items()},
        join=False,
        insecure=False,
        json=None,
        http=None,
        bind_client="tcp://127.0.0.1:7101",
        bind_peer="tcp://127.0.0.1:7201",
        election_timeout_ms=(150, 300),
        heartbeat_ms=50,
        snapshot_entries=10000,
        snapshot_bytes=64 * 1024 * 1024,
        snapshot_keep=5000,
        history_bytes=32 * 1024 * 1024,
        chaos=False,
        profile=0,
        threads=DEFAULT_THREADS,
        log="text",
        source=tmp_path / "node.yaml",
    )


def test_every_setting_is_read_from_the_file(tmp_path):
    threads = [["frontend"], ["log_writer"], [actor for actor in ACTORS if actor not in ("frontend", "log_writer")]]
    config = load(
        tmp_path,
        base(
            join=True,
            insecure=True,
            json="tcp://*:7301",
            http="*:7401",
            log="json",
            bind={"client": "tcp://*:8101", "peer": "tcp://10.0.0.1:8201"},
            election_timeout_ms=[400, 900],
            heartbeat_ms=200,
            snapshot={"entries": 10, "bytes": 20, "keep": 0},
            history_bytes=5_000_000,
            chaos=True,
            profile=64,
            threads=threads,
        ),
    )
    assert (config.join, config.insecure, config.chaos, config.profile) == (True, True, True, 64)
    assert (config.http, config.log) == ("tcp://*:7401", "json")
    assert (config.json, config.bind_client, config.bind_peer) == (
        "tcp://*:7301",
        "tcp://*:8101",
        "tcp://10.0.0.1:8201",
    )
    assert (config.election_timeout_ms, config.heartbeat_ms) == ((400, 900), 200)
    assert (config.snapshot_entries, config.snapshot_bytes, config.snapshot_keep) == (10, 20, 0)
    assert config.history_bytes == 5_000_000
    assert config.threads == tuple(map(tuple, threads))
    assert config.cluster["n1"].client == "tcp://127.0.0.1:7101"


def test_data_dir_is_relative_to_the_configuration_file(tmp_path, monkeypatch):
    (tmp_path / "configs").mkdir()
    (tmp_path / "configs" / "n1.yaml").write_text(yaml.safe_dump(base(data_dir="../var/n1")))
    monkeypatch.chdir(tmp_path)
    assert load_config("configs/n1.yaml").data_dir == tmp_path / "var" / "n1"
    assert load_config("configs/n1.yaml").source == tmp_path / "configs" / "n1.yaml"


def test_a_host_name_may_end_with_a_dot(tmp_path):
    """The dot makes the name fully qualified, so no search domain is tried."""
    address = "tcp://n1.example.org.:7101"
    fields = base(cluster={"n1": {"client": address, "peer": "tcp://127.0.0.1:7201"}}, insecure=True)
    assert load(tmp_path, fields).cluster["n1"].client == address


def test_an_absolute_data_dir_stays(tmp_path):
    assert load(tmp_path, base(data_dir="/srv/zraft")).data_dir == Path("/srv/zraft")


def test_bind_may_name_one_address_only(tmp_path):
    config = load(tmp_path, base(bind={"peer": "tcp://127.0.0.1:9999"}))
    assert (config.bind_client, config.bind_peer) == ("tcp://127.0.0.1:7101", "tcp://127.0.0.1:9999")


def test_a_joining_node_outside_cluster_needs_bind(tmp_path):
    fields = base(node="n9", join=True, bind={"client": "tcp://127.0.0.1:7109"})
    assert mentions(error_for(tmp_path, fields), ":14: bind: ... `peer` ... missing")
    assert mentions(error_for(tmp_path, base(node="n9", join=True)), "bind: ... `client` ... missing")
    fields["bind"]["peer"] = "tcp://127.0.0.1:7209"
    assert load(tmp_path, fields).bind_peer == "tcp://127.0.0.1:7209"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        (
            {"nodde": "n1"},
            "nodde: unknown ... `node` ... node, data_dir, cluster, join",
        ),
        ({"node": 1}, "node: ... node id"),
        ({"node": "a/b"}, "node: ... node id"),
        ({"node": "n4"}, "node: 'n4' ... `cluster` ... n1, n2, n3 ... `join: true`"),
        ({"data_dir": ""}, "data_dir: ... directory ... ''"),
        ({"data_dir": ["var"]}, "data_dir: ... directory ... ['var']"),
        ({"join": "maybe"}, "join: ... true or false ... 'maybe'"),
        ({"insecure": 1}, "insecure: ... true or false ... 1"),
        ({"chaos": None}, "chaos: ... true or false ... nothing"),
        ({"profile": True}, "profile: ... integer ... at least 0 ... True"),
        ({"heartbeat_ms": 0}, "heartbeat_ms: ... integer ... at least 1 ... 0"),
        ({"heartbeat_ms": True}, "heartbeat_ms: ... integer ... at least 1 ... True"),
        ({"heartbeat_ms": 2.5}, "heartbeat_ms: ... integer ... at least 1 ... 2.5"),
        ({"heartbeat_ms": 76}, "election_timeout_ms: ... heartbeat_ms ... 76 ... [150, 300]"),
        ({"election_timeout_ms": 150}, "election_timeout_ms: ... two integers ... 150"),
        ({"election_timeout_ms": [150]}, "election_timeout_ms: ... two integers ... [150]"),
        ({"election_timeout_ms": [300, 300]}, "election_timeout_ms: ... minimum ... maximum"),
        ({"election_timeout_ms": [150, "x"]}, "election_timeout_ms: ... integer ... at least 1 ... 'x'"),
        ({"snapshot": 5}, "snapshot: expected ... `key: value` ... 5"),
        ({"snapshot": {"every": 5}}, "snapshot.every: unknown ... entries, bytes, keep"),
        ({"history_bytes": 1}, "history_bytes: ... integer ... at least 4194304 ... 1"),
        ({"snapshot": {"entries": 0}}, "snapshot.entries: ... integer ... at least 1 ... 0"),
        ({"snapshot": {"bytes": 0}}, "snapshot.bytes: ... integer ... at least 1 ... 0"),
        ({"snapshot": {"keep": -1}}, "snapshot.keep: ... integer ... at least 0 ... -1"),
        ({"json": 7301}, "json: ... address ... tcp://127.0.0.1:7101"),
        ({"json": None}, "json: ... address ... tcp://127.0.0.1:7101"),
        ({"json": "tcp://127.0.0.1:7101"}, "json: tcp://127.0.0.1:7101 ... already ... cluster.n1.client"),
        ({"json": "tcp://127.0.0.1:7202"}, "json: tcp://127.0.0.1:7202 ... already ... cluster.n2.peer"),
        ({"bind": {"json": "tcp://127.0.0.1:1"}}, "bind.json: unknown ... client, peer"),
        ({"bind": {"client": "tcp://127.0.0.1:7201"}}, "cannot listen on tcp://127.0.0.1:7201"),
        ({"cluster": {}}, "cluster: ... at least one node"),
        ({"cluster": ["n1"]}, "cluster: expected ... `key: value` ... ['n1']"),
        ({"cluster": {1: THREE["n1"]}}, "cluster: ... string ... 1"),
        ({"cluster": {"n 1": THREE["n1"]}}, "cluster.n 1: ... node id"),
        ({"cluster": {"n1": "tcp://127.0.0.1:7101"}}, "cluster.n1: ... `key: value`"),
        ({"cluster": {"n1": {"client": "tcp://127.0.0.1:7101"}}}, "cluster.n1: ... `peer` ... missing"),
        (
            {"cluster": {"n1": {**THREE["n1"], "ip": "x"}}},
            "cluster.n1.ip: unknown ... client, peer",
        ),
        (
            {"cluster": {**THREE, "n2": {"client": "tcp://localhost:7101", "peer": "tcp://127.0.0.1:7202"}}},
            "cluster.n2.client: tcp://127.0.0.1:7101 ... already ... cluster.n1.client",
        ),
        (
            {"cluster": {"n1": {"client": "tcp://*:7101", "peer": "tcp://127.0.0.1:7201"}}},
            "cluster.n1.client: `*` ... wildcard ... `bind`",
        ),
        (
            {"cluster": {"n1": {"client": "tcp://127.0.0.1:7101", "peer": "tcp://0.0.0.0:7201"}}},
            "cluster.n1.peer: `0.0.0.0` ... wildcard ... `bind`",
        ),
        (
            {"cluster": {"n1": {"client": "tcp://[0::0]:7101", "peer": "tcp://127.0.0.1:7201"}}},
            "cluster.n1.client: `::` ... wildcard ... `bind`",
        ),
        ({"threads": "frontend"}, "threads: ... list of lists"),
        ({"threads": [[]]}, "threads: ... list of lists"),
        ({"threads": [["frontend", "frontend"]]}, "threads: ... frontend ... twice"),
        ({"threads": [["frontent"]]}, "threads: unknown ... 'frontent' ... frontend, transport"),
        ({"threads": [[{"a": 1}]]}, "threads: unknown actor {'a': 1}"),
        ({"threads": [["log_writer"]]}, "threads: ... missing ... frontend, transport"),
    ],
)
def test_each_error_names_its_setting(tmp_path, changes, expected):
    assert mentions(error_for(tmp_path, base(**changes)), expected)


@pytest.mark.parametrize(
    "address",
    [
        "127.0.0.1",
        "ipc://socket",
        "tcp://127.0.0.1",
        "tcp://127.0.0.1:0",
        "tcp://127.0.0.1:65536",
        "tcp://127.0.0.1:http",
        "tcp://:7101",
        "tcp://127.0.0:7101",
        "tcp://127.0.0.256:7101",
        "tcp://127.0.0.1:7101\n",
        "tcp://127.0.0.1:7101/x",
        "tcp://a b:7101",
        "",
    ],
)
def test_an_address_is_tcp_host_and_port(tmp_path, address):
    fields = base(cluster={"n1": {"client": address, "peer": "tcp://127.0.0.1:7201"}})
    assert mentions(error_for(tmp_path, fields), "cluster.n1.client: ... address ... tcp://127.0.0.1:7101")


@pytest.mark.parametrize("missing", ["data_dir", "cluster"])
def test_a_missing_required_setting_is_reported(tmp_path, missing):
    fields = base()
    del fields[missing]
    assert error_for(tmp_path, fields) == f": the setting `{missing}` is missing"


NAMELESS = {"data_dir": "var/$ZRAFT_NODE", "cluster": THREE}


@pytest.mark.parametrize("name", THREE)
def test_a_file_without_a_name_takes_it_from_the_environment(tmp_path, monkeypatch, name):
    monkeypatch.setenv("ZRAFT_NODE", name)
    assert load(tmp_path, NAMELESS) == load(tmp_path, base(node=name, data_dir=f"var/{name}"))


@pytest.mark.parametrize("value", ["n2", "", "not a name"])
def test_a_name_in_the_file_wins(tmp_path, monkeypatch, value):
    monkeypatch.setenv("ZRAFT_NODE", value)
    assert load(tmp_path, base()).node == "n1"


@pytest.mark.parametrize(
    ("fields", "message"),
    [(base(node=None), ":1: node: expected a node id"), ({"nod": "n1", **NAMELESS}, ":1: nod: unknown setting")],
)
def test_the_environment_does_not_hide_a_mistake_in_the_file(tmp_path, monkeypatch, fields, message):
    monkeypatch.setenv("ZRAFT_NODE", "n2")
    assert error_for(tmp_path, fields).startswith(message)


@pytest.mark.parametrize(
    ("value", "message"),
    [
        (None, "`node` is missing ... ZRAFT_NODE is not set: set one"),
        ("", "`node` is missing ... ZRAFT_NODE is empty: set one"),
        ("n1\n", "ZRAFT_NODE: expected a node id ... 'n1\\n'"),
        ("$(POD_NAME)", "ZRAFT_NODE: expected a node id ... '$(POD_NAME)'"),
        ("N1", "ZRAFT_NODE: 'N1' is not in `cluster` (n1, n2, n3): correct"),
    ],
)
def test_a_bad_name_in_the_environment_is_blamed_on_the_variable(tmp_path, monkeypatch, value, message):
    if value is not None:
        monkeypatch.setenv("ZRAFT_NODE", value)
    assert mentions(error_for(tmp_path, NAMELESS), message)


def test_an_error_in_the_addresses_of_a_node_named_by_the_environment_has_its_line(tmp_path, monkeypatch):
    monkeypatch.setenv("ZRAFT_NODE", "n1")
    text = "data_dir: x\ncluster:\n  n1: {client: '10.0.0.1:7101', peer: '10.0.0.1:7201'}\n"
    assert error_for(tmp_path, text).startswith(":3: cluster.n1.client: ")


@pytest.mark.parametrize(("name", "keys"), [("n1", "`data_dir`, `cluster`"), ("", "`node`, `data_dir`, `cluster`")])
def test_an_empty_file_needs_node_only_if_the_environment_names_none(tmp_path, monkeypatch, name, keys):
    monkeypatch.setenv("ZRAFT_NODE", name)
    assert error_for(tmp_path, "").endswith(f"at least {keys}")


def test_an_error_has_its_line_number(tmp_path):
    text = "node: n1\ndata_dir: x\n\ncluster:\n  n1:\n    client: tcp://127.0.0.1:7101\n    peer: nowhere\n"
    assert error_for(tmp_path, text).startswith(":7: cluster.n1.peer: expected an address")


@pytest.mark.parametrize(
    "change",
    [
        {"bind": {"client": "tcp://*:7101"}},
        {"bind": {"peer": "tcp://0.0.0.0:7201"}},
        {"bind": {"peer": "tcp://10.1.2.3:7201"}},
        {"bind": {"peer": "tcp://[::]:7201"}},
        {"bind": {"peer": "tcp://[2001:db8::1]:7201"}},
        {"bind": {"peer": "tcp://some-host:7201"}},
        {"json": "tcp://*:7301"},
        {"cluster": {"n1": {"client": "tcp://10.0.0.1:1", "peer": "tcp://127.0.0.1:2"}}},
    ],
)
def test_non_loopback_addresses_without_auth_require_insecure(tmp_path, change):
    assert "set `insecure: true`" in error_for(tmp_path, base(**change))
    load(tmp_path, base(**change, insecure=True))


def test_all_of_loopback_is_loopback(tmp_path):
    config = load(tmp_path, base(bind={"client": "tcp://localhost:7101", "peer": "tcp://127.9.9.9:7201"}))
    assert (config.bind_client, config.bind_peer) == ("tcp://127.0.0.1:7101", "tcp://127.9.9.9:7201")


def test_ipv6_addresses_require_brackets(tmp_path):
    config = load(tmp_path, base(bind={"client": "tcp://[::1]:7101", "peer": "tcp://[0:0::1]:7201"}))
    assert (config.bind_client, config.bind_peer) == ("tcp://[::1]:7101", "tcp://[::1]:7201")
    load(tmp_path, base(bind={"client": "tcp://[::]:7101"}, insecure=True))
    for host in ("::1", "[::1", "[1]", "[::g]", "[n1:]", "[127.0.0.1]"):
        assert "expected an address like" in error_for(tmp_path, base(json=f"tcp://{host}:7301"))


def test_one_port_on_all_interfaces_collides_with_the_same_port_on_one(tmp_path):
    fields = base(json="tcp://127.0.0.1:7999", insecure=True, bind={"client": "tcp://*:7999"})
    assert mentions(error_for(tmp_path, fields), "json: ... tcp://127.0.0.1:7999 ... bind.client ... tcp://*:7999")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", ": ... file ... empty"),
        ("# only a comment\n", ": ... file ... empty"),
        ("just words", ": expected ... `key: value` ... 'just words'"),
        ("- n1\n- n2\n", ": expected ... `key: value` ... ['n1', 'n2']"),
        ("node: [n1\n", ":2: not valid YAML: "),
        ("node: n1\n\tdata_dir: x\n", ":2: not valid YAML: "),
        ("node: n1\ndata_dir: x\nnode: n2\n", ":3: node: ... twice ... line 1"),
        ("node: !!python/object:os.system {}\n", ":1: not valid YAML: ... constructor"),
        ("node: 2024-99-99\n", ": not valid YAML: ... month"),
        ("node: \x01\n", ": not valid YAML: "),
        ("{[a]: b}", ":1: not valid YAML: ... unhashable key"),
        pytest.param("[" * 5000, ": not valid YAML: ", marks=pytest.mark.thorough, id="deep nesting"),
        ("node: &a [*a]\n", ":1: not valid YAML: too many values"),
        ("? *x\n: y\n", ":1: not valid YAML: ... undefined alias"),
    ],
)
def test_malformed_documents_are_rejected(tmp_path, text, expected):
    assert re.match(facts(expected), error_for(tmp_path, text))


def test_a_file_that_cannot_be_read(tmp_path):
    with pytest.raises(ConfigError, match=facts("none.yaml: ... No such file")):
        load_config(tmp_path / "none.yaml")
    with pytest.raises(ConfigError, match=facts(f"{tmp_path}: ... Is a directory")):
        load_config(tmp_path)
    (tmp_path / "node.yaml").write_bytes(b"node: \xff\n")
    with pytest.raises(ConfigError, match=facts("UTF-8 ... byte 6")):
        load_config(tmp_path / "node.yaml")


@pytest.mark.parametrize(
    ("typed", "read"), [("050", 50), ("0050", 50), ("08", 8), ("1_000", 1000), ("0x20", 32), ("+7", 7), ("'50'", 50)]
)
def test_integers_are_decimal_or_hexadecimal(tmp_path, typed, read):
    text = yaml.safe_dump(base())
    assert load(tmp_path, f"{text}\nsnapshot: {{keep: {typed}}}\n").snapshot_keep == read


@pytest.mark.parametrize("typed", ["1:30", "0b11", "0o17", "10.5", "'5 0'"])
def test_non_integers_are_rejected(tmp_path, typed):
    text = f"{yaml.safe_dump(base())}\nsnapshot: {{keep: {typed}}}\n"
    assert mentions(error_for(tmp_path, text), "snapshot.keep: ... integer ... at least 0")


@pytest.mark.parametrize(("typed", "read"), [("1", "1"), ("no", "False"), ("2.5", "2.5"), ("007", "7")])
def test_names_that_yaml_parses_as_other_types_require_quotes(tmp_path, typed, read):
    text = f"data_dir: x\ncluster: {{n1: {{client: 'tcp://a:1', peer: 'tcp://a:2'}}}}\nnode: {typed}\n"
    assert mentions(error_for(tmp_path, text), f'{typed} ... YAML ... {read} ... "{typed}" ... quotes')
    text = f"data_dir: x\nnode: n1\ncluster:\n  {typed}: {{client: 'tcp://a:1', peer: 'tcp://a:2'}}\n"
    assert mentions(error_for(tmp_path, text), f':3: cluster: ... string ... {typed} ... "{typed}" ... quotes')


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_unicode_encodings_and_crlf_are_accepted(tmp_path, encoding):
    text = "# Größe\n" + yaml.safe_dump(base()) if "-sig" in encoding else yaml.safe_dump(base())
    (tmp_path / "node.yaml").write_bytes(text.replace("\n", "\r\n").encode(encoding))
    assert load_config(tmp_path / "node.yaml").node == "n1"


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("```yaml\nnode: n1\n```\n", ":1: ... character '`'"),
        ("node: n1\ndata_dir:\u00a0x\njoin: true\n", "line 2 ... non-breaking space"),
        ("cluster:\n\tn1: {}\n", r":2: ... character '\t'"),
    ],
)
def test_a_yaml_error_names_the_offending_character(tmp_path, text, words):
    assert mentions(error_for(tmp_path, text), words)


def test_addresses_without_the_scheme(tmp_path):
    config = load(
        tmp_path, base(cluster={"n1": {"client": "127.0.0.1:7101", "peer": "[::1]:7201"}}, json="localhost:1")
    )
    assert config.cluster["n1"] == ("tcp://127.0.0.1:7101", "tcp://[::1]:7201")
    assert config.json == "tcp://127.0.0.1:1"


def test_data_dir_expands_home_and_variables(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.delenv("NOWHERE", raising=False)
    for typed in ("~/n1", "$HOME/n1", "${HOME}/n1"):
        config = load(tmp_path, base(data_dir=typed))
        assert (config.data_dir, config.warnings) == (tmp_path / "home" / "n1", ())
    assert mentions(error_for(tmp_path, base(data_dir="~nobody-here/n1")), "~nobody-here/n1: ... user")
    assert mentions(error_for(tmp_path, base(data_dir="$NOWHERE/n1")), "data_dir: $NOWHERE/n1: ... variable")


@pytest.mark.parametrize("typed", ["~/n1", "$NOWHERE/n1"])
def test_existing_data_in_an_unexpanded_path_is_used(tmp_path, monkeypatch, typed):
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    (tmp_path / typed).mkdir(parents=True)
    (tmp_path / typed / "meta").touch()
    config = load(tmp_path, base(data_dir=typed))
    assert config.data_dir == tmp_path / typed
    assert mentions(config.warnings[0], f"existing data ... {tmp_path / typed}")


@pytest.mark.parametrize(
    ("own", "bind", "version"),
    [
        ("[::1]", "*", "IPv4"),
        ("[::1]", "0.0.0.0", "IPv4"),
        ("[::1]", "127.0.0.1", "IPv4"),
        ("127.0.0.1", "[::1]", "IPv6"),
        ("[::1]", "[::]", None),
        ("127.0.0.1", "[::]", None),
        ("127.0.0.1", "*", None),
        ("127.0.0.2", "127.0.0.1", None),
        ("localhost", "*", None),
        ("[::1]", "n1.invalid", None),
    ],
)
@pytest.mark.parametrize(("use", "port"), [("client", 7101), ("peer", 7201)])
def test_an_own_address_of_an_ip_version_that_bind_excludes_is_a_warning(tmp_path, own, bind, version, use, port):
    cluster = {"n1": {"client": f"{own}:7101", "peer": f"{own}:7201"}}
    config = load(tmp_path, base(cluster=cluster, bind={use: f"{bind}:{port}"}, insecure=True))
    assert len(config.warnings) == bool(version)
    assert not version or mentions(config.warnings[0], f"bind.{use} ... {version} ... {own}:{port} ... [::]:{port}")


def test_a_config_cannot_be_changed(tmp_path):
    config = load(tmp_path, base())
    with pytest.raises(AttributeError):
        config.node = "n2"
    with pytest.raises(TypeError):
        config.cluster["n4"] = config.cluster["n1"]


_VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=20) | st.just("tcp://127.0.0.1:7101"),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=5) | st.integers(), inner, max_size=3),
    max_leaves=6,
)
_FIELDS = (
    "node data_dir cluster join insecure json bind election_timeout_ms heartbeat_ms snapshot chaos profile threads"
)


@pytest.mark.thorough
@settings(max_examples=examples(200))
@given(key=st.sampled_from(_FIELDS.split()), value=_VALUES)
def test_any_value_is_accepted_or_gets_a_one_line_error(tmp_path_factory, key, value):
    path = tmp_path_factory.getbasetemp() / "any.yaml"
    path.write_text(yaml.safe_dump(base(**{key: value}), allow_unicode=True), encoding="utf-8")
    try:
        config = load_config(path)
    except ConfigError as error:
        assert str(error).startswith(str(path))
        assert "\n" not in str(error)
    else:
        assert isinstance(config, Config)


@pytest.mark.slow
@settings(max_examples=examples(200))
@given(data=st.binary(max_size=60) | st.text("{}[]:,-&*!?|> \n\tabn1'\"#%@", max_size=60).map(str.encode))
def test_any_bytes_are_refused_in_one_line(tmp_path_factory, data):
    path = tmp_path_factory.getbasetemp() / "any-bytes.yaml"
    path.write_bytes(data)
    with pytest.raises(ConfigError) as caught:
        load_config(path)
    assert "\n" not in str(caught.value)


@pytest.mark.parametrize("number", [1, 2, 3, 4, 5])
def test_the_shipped_files(number):
    config = load_config(ROOT / "configs" / f"n{number}.yaml")
    listed = (1, 2, 3) if number <= 3 else (number,)
    assert config.node == f"n{number}"
    assert config.cluster == {f"n{i}": Addresses(f"tcp://127.0.0.1:710{i}", f"tcp://127.0.0.1:720{i}") for i in listed}
    assert config.join is (number > 3)
    assert config.json == f"tcp://127.0.0.1:730{number}"
    assert config.data_dir == ROOT / "var" / f"n{number}"
    assert config.chaos is True
    assert config.insecure is False
    assert (config.election_timeout_ms, config.heartbeat_ms) == ((150, 300), 50)


def test_threads_may_omit_newer_actors(tmp_path):
    threads = [[actor for actor in ACTORS if actor not in NEWER_ACTORS]]
    config = load(tmp_path, base(threads=threads, http="127.0.0.1:7401"))
    assert config.threads == (tuple(name for name in threads[0] if name != "log_writer"), ("log_writer",), NEWER_ACTORS)


def test_sizes_accept_units(tmp_path):
    config = load(tmp_path, base(quota_bytes="1.5GiB", history_bytes="4Mi", snapshot={"bytes": "500 kB"}))
    assert (config.quota_bytes, config.history_bytes, config.snapshot_bytes) == (3 << 29, 4 << 20, 500_000)


@pytest.mark.parametrize("size", ["1MB", "-2GiB", "2 gigs", "1,5GiB", 2e9, None, "9" * 101 + "GiB"])
def test_an_invalid_or_small_size_is_rejected(tmp_path, size):
    assert mentions(error_for(tmp_path, base(quota_bytes=size)), "quota_bytes: ... 200MiB ... at least 1048576 bytes")


@pytest.mark.parametrize(("name", "value"), [("entries", "10k"), ("bytes", True)])
def test_a_count_has_no_unit_and_a_flag_is_not_a_size(tmp_path, name, value):
    assert f"snapshot.{name}: expected an integer" in error_for(tmp_path, base(snapshot={name: value}))


def test_an_unexpanded_auth_directory_is_reported_and_never_hides_another(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    literal, expanded = tmp_path / "~/auth", tmp_path / "home/auth"
    literal.mkdir(parents=True)
    (literal / "clients").touch()
    config = load(tmp_path, base(auth_dir="~/auth"))
    assert config.auth_dir == literal and mentions(config.warnings[0], f"auth_dir ... {literal} ... {expanded}")
    expanded.mkdir(parents=True)
    (expanded / "clients").touch()
    assert mentions(error_for(tmp_path, base(auth_dir="~/auth")), f"auth_dir ... both {literal} and {expanded}")


@pytest.mark.slow
def test_a_file_may_have_one_mebibyte(tmp_path):
    text = (yaml.safe_dump(base()) + "#").ljust(1024 * 1024)
    assert load(tmp_path, text).node == "n1"
    assert mentions(error_for(tmp_path, text + " "), "too large ... 1 MiB")


@pytest.mark.skipif(not Path("/dev/zero").exists(), reason="needs /dev/zero")
def test_an_endless_file_is_refused():
    with pytest.raises(ConfigError, match="/dev/zero: too large"):
        load_config("/dev/zero")
