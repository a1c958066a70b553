"""Runs the programs inside the test process."""

import re
from functools import partial

from click.testing import CliRunner

from tests.wording import facts
from zraft.cli import bench, chaos, cluster, main, node


def run(program, *arguments, stdin=None):
    """Invoke the `cli` of the module `program`, and return click's result."""
    words = [argument if isinstance(argument, (str, bytes)) else str(argument) for argument in arguments]
    return CliRunner().invoke(program.cli, words, input=stdin, prog_name=program.PROGRAM)


def outcome(result):
    return result.exit_code, result.stdout, result.stderr


def assert_error(result, status, template):
    """Assert an exit status, an empty stdout, and one line on stderr that starts with the facts of a template."""
    assert (result.exit_code, result.stdout, result.stderr.count("\n")) == (status, "", 1), outcome(result)
    assert re.match(facts(template), result.stderr), result.stderr


run_bench, run_chaos, run_cli, run_cluster, run_node = (
    partial(run, program) for program in (bench, chaos, main, cluster, node)
)
