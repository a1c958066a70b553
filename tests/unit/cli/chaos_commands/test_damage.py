"""zraft-chaos damage leaves stopped nodes alone unless they allow chaos and their cluster can repair them."""

import pytest

from tests.unit.cli.programs import assert_error, run_chaos

CONFIG = "node: n1\ndata_dir: data\ncluster: {n1: {client: '127.0.0.1:7101', peer: '127.0.0.1:7201'}}\n"


@pytest.fixture
def meta(tmp_path):
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "meta").write_text("{}")
    return tmp_path / "data" / "meta"


def damage(tmp_path, settings, *arguments):
    (tmp_path / "n1.yaml").write_text(CONFIG + settings)
    return run_chaos("-c", tmp_path / "n1.yaml", "damage", "n1", *arguments)


def test_force_does_not_override_the_configuration(client, tmp_path, meta):
    assert_error(damage(tmp_path, "", "meta", "delete", "--force"), 1, "zraft-chaos: n1 ... chaos: true")
    assert meta.exists()


def test_a_small_cluster_needs_force(client, tmp_path, meta):
    assert_error(damage(tmp_path, "chaos: true", "meta", "delete"), 1, "zraft-chaos: ... 3 voters ... --force")
    assert meta.exists()
    assert damage(tmp_path, "chaos: true", "meta", "delete", "--force").exit_code == 0 and not meta.exists()


def test_a_missing_type_of_file_is_reported(client, tmp_path, meta):
    assert_error(damage(tmp_path, "chaos: true", "snapshot", "flip", "--force"), 1, "zraft-chaos: ... no snapshot")
