"""Runs unit tests against a seeded random sample of mutants, in a temporary copy of the checkout.

This checks how many small bugs the tests detect. Unlike the simulator's handwritten mutants, these are
generated: each deletes a statement, drops part of a condition, or changes an operator or a constant. A mutant meets the
unit tests of its package and of the packages around it, but not those of other packages or the simulation.

    .venv/bin/python -m tests.mutation /tmp/first.jsonl --seed 4 --count 25            a uniform sample
    .venv/bin/python -m tests.mutation /tmp/one.jsonl --files '*/rotation.py'          a sample from one file
    .venv/bin/python -m tests.mutation /tmp/again.jsonl --survivors /tmp/first.jsonl   after adding tests

The mutants are applied one at a time. A mutant counts as detected ("killed") if a test fails, or if the tests exceed a
CPU limit: twice their usual time plus 10 s. The others are survivors. An interrupted run continues from its
results file.

Read each survivor: some do not change behavior. To compute a score, use a new seed and `--exclude` earlier results
files. Otherwise, the tests that you wrote for earlier survivors would inflate it.
"""

import json
import os
import re
import resource
import shutil
import signal
import subprocess
import sys
import tempfile
from collections import Counter
from fnmatch import fnmatch
from importlib.util import cache_from_source
from pathlib import Path
from random import Random

import click

from bin.checkout_files import DIRECTORIES, copy_shipped
from tests.mutation.mutants import Mutant, mutants_of

ROOT = Path(__file__).resolve().parents[2]
MAX_MEMORY_BYTES = 1536 * 1024 * 1024  # a mutated size can be huge
BASELINE_CPU_SECONDS = 300
PYTEST = ["-m", "pytest", "-x", "-q", "--tb=no", "-p", "pytest_timeout", "-p", "no:cacheprovider"]
PYTEST += ["-m", "not (thorough or long or repetition)"]


def read_results(path: Path) -> dict[str, dict[str, str]]:
    lines = path.read_text("utf-8").splitlines() if path.exists() else []
    return {result["name"]: result for result in map(json.loads, lines)}


def unit_tests_of(root: Path, source: str) -> tuple[str, ...]:
    """Return the test files of a module, relative to tests/unit/. The first failure ends a run, so its own come first.

    Those of its package follow, and then those of each package around it.
    """
    module, unit = Path(source).relative_to("zraft"), root / "tests/unit"
    packages = module.parents[:-1] or module.parents  # the files at the top test only the modules at the top
    tests = [path for package in packages for path in sorted((unit / package).glob("test_*.py"))]
    tests.sort(key=lambda path: not f"{path.stem}_".startswith(f"test_{module.stem}_"))
    return tuple(path.relative_to(unit).as_posix() for path in tests)


def run_tests(copy: Path, tests: tuple[str, ...], cpu_seconds: int) -> tuple[str, str]:
    """Return "survived", "timeout" or "killed", and the test that failed.

    An endless loop is detected by its CPU time, so that a busy machine does not raise the score.
    """

    def set_limits() -> None:
        resource.setrlimit(resource.RLIMIT_DATA, (MAX_MEMORY_BYTES, MAX_MEMORY_BYTES))
        resource.setrlimit(resource.RLIMIT_CPU, (cpu_seconds, cpu_seconds))

    run = subprocess.run(
        [sys.executable, *PYTEST, *(f"tests/unit/{name}" for name in tests)],
        cwd=copy,
        env={**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONDONTWRITEBYTECODE": ""},
        capture_output=True,
        text=True,
        preexec_fn=set_limits,
    )
    if run.returncode == 0:
        return "survived", ""
    if -run.returncode in (signal.SIGKILL, signal.SIGXCPU):
        return "timeout", ""
    failed = re.search(r"^(?:FAILED|ERROR) (.*)", run.stdout, re.MULTILINE)
    return "killed", failed[1] if failed else run.stderr.strip()[-200:]


def measure_cpu_limit(copy: Path, tests: tuple[str, ...]) -> int:
    """Run the tests without a mutant, and return the CPU seconds that they may take with one."""
    before = os.times().children_user
    outcome, test = run_tests(copy, tests, BASELINE_CPU_SECONDS)
    if outcome != "survived":
        raise click.ClickException(f"the tests fail without a mutant: {test or ' '.join(tests)}")
    return 10 + int(2 * (os.times().children_user - before))


def replace(path: Path, source: str) -> None:
    path.write_text(source, "utf-8")
    # Python would reuse the bytecode of a file that has the same size and was written in the same second.
    Path(cache_from_source(str(path))).unlink(missing_ok=True)


def try_mutant(copy: Path, mutant: Mutant, tests: tuple[str, ...], cpu_seconds: int) -> dict[str, str]:
    path = copy / mutant.path
    source = path.read_text("utf-8")
    replace(path, mutant.apply(source))
    outcome, test = run_tests(copy, tests, cpu_seconds)
    replace(path, source)
    place = f"{mutant.path}:{mutant.node.lineno}"
    return {"name": mutant.name, "place": place, "change": mutant.change, "outcome": outcome, "test": test}


@click.command(help=__doc__.splitlines()[0])
@click.argument("results", type=Path)
@click.option("--seed", default=1, show_default=True)
@click.option("--count", default=50, show_default=True, help="The size of the sample.")
@click.option("--files", default="*", help="Mutate only the files that match this pattern, such as '*/rotation.py'.")
@click.option("--exclude", type=Path, multiple=True, help="Do not draw the mutants in this results file.")
@click.option("--survivors", type=Path, help="Instead of a sample, try the survivors in this results file again.")
def main(results: Path, seed: int, count: int, files: str, exclude: tuple[Path, ...], survivors: Path | None) -> None:
    with tempfile.TemporaryDirectory(prefix="zraft-mutation-") as directory:
        copy = Path(directory)
        copy_shipped(copy, "*", *(f"{name}/**/*" for name in DIRECTORIES))
        for name in ("zraft", "tests"):  # again, with the files that git does not track yet
            shutil.copytree(ROOT / name, copy / name, ignore=shutil.ignore_patterns("__pycache__"), dirs_exist_ok=True)
        sources = (path.relative_to(copy).as_posix() for path in sorted((copy / "zraft").rglob("*.py")))
        tests_of = {path: tests for path in sources if fnmatch(path, files) and (tests := unit_tests_of(copy, path))}
        mutants = {each.name: each for path in tests_of for each in mutants_of(path, (copy / path).read_text("utf-8"))}
        if survivors:
            earlier = read_results(survivors)
            sample = [name for name in earlier if earlier[name]["outcome"] == "survived" and name in mutants]
        else:
            excluded = {name for path in exclude for name in read_results(path)}
            candidates = sorted(mutants.keys() - excluded)
            sample = Random(seed).sample(candidates, min(count, len(candidates)))
        click.echo(f"{len(sample)} of {len(mutants)} mutants")
        done, cpu_limits = read_results(results), {}
        for mutant in (mutants[name] for name in sorted(sample) if name not in done):
            tests = tests_of[mutant.path]
            package = Path(mutant.path).parent
            if package not in cpu_limits:
                cpu_limits[package] = measure_cpu_limit(copy, tests)
            done[mutant.name] = result = try_mutant(copy, mutant, tests, cpu_limits[package])
            with results.open("a", encoding="utf-8") as file:
                file.write(json.dumps(result) + "\n")
            click.echo("{outcome:8} {place}: {change}".format(**result))
        click.echo(", ".join(f"{n} {word}" for word, n in Counter(done[name]["outcome"] for name in sample).items()))


if __name__ == "__main__":
    main()
