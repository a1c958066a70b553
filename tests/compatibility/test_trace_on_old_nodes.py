"""`zraft-chaos trace` says that a released node cannot be traced."""

import pytest
from click.testing import CliRunner

from tests.compatibility.released import Cluster
from tests.wording import mentions
from zraft.cli import chaos


@pytest.mark.parametrize("version", ["0.1.0", "0.9.0"])
def test_a_released_node_gives_a_clear_error(releases, version):
    with Cluster(releases[version], nodes=1) as cluster:
        cluster.start()
        result = CliRunner().invoke(chaos.cli, ["-e", cluster.endpoints[0], "trace", "--for", "30"])
    assert result.exit_code == 1 and mentions(result.stderr, "n1 ... 0.9.0 or earlier ... upgrade"), result.output
