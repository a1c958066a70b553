"""Every command block of the operator guides has a test in tests/cluster/runbooks, which fails unless it runs it."""

import re

from tests.cluster.runbooks import manual

# These need damaged files: see tests/cluster/test_damage_commands.py and tests/unit/node/offline/.
TESTED_ELSEWHERE = {"Inspect a data directory", "Salvage a damaged cluster"}
# These need a container engine: test_deployment_files.py and tests/cluster/test_container_trial.py check the rest.
TESTED_ELSEWHERE |= {"Try one node in Docker", "Run three nodes with Docker Compose", "Upgrade with Docker Compose"}
# This needs no systemd: see tests/cluster/test_live_moves.py.
TESTED_ELSEWHERE |= {"Move the data directory"}
STEPS = re.compile(r"^ +(.*) = operator\.steps\(\"(.*)\"\)", re.MULTILINE)


def test_every_command_block_is_a_step_of_a_test():
    sources = "".join(path.read_text() for path in (manual.ROOT / "tests" / "cluster" / "runbooks").glob("*.py"))
    tested = {(title, len(names.split(","))) for names, title in STEPS.findall(sources)}
    written = {(title, len(manual.blocks(title))) for title in manual.SECTIONS.keys() - TESTED_ELSEWHERE}
    assert tested == {(title, count) for title, count in written if count}
