"""tests/unit/ mirrors zraft/, so the tests of a module can be found by its name."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
WITHOUT_A_PACKAGE = {"fuzz", "repository"}
"""The directories whose tests concern all packages, or the files around them."""


def subjects(package):
    """Return the names of a package, of its modules and of their public classes, in snake case."""
    modules = sorted(package.glob("*.py"))
    classes = [name for path in modules for name in re.findall(r"^class ([A-Z]\w*)", path.read_text("utf-8"), re.M)]
    in_snake_case = [re.sub(r"(?<=[a-z\d])(?=[A-Z])", "_", name).lower() for name in classes]
    return {package.name, *(path.stem for path in modules), *in_snake_case}


def misplaced(root):
    """Yield what to do with each test file that does not follow the layout."""
    for path in sorted((root / "tests/unit").rglob("test_*.py")):
        name, directory = path.relative_to(root).as_posix(), path.parent.relative_to(root / "tests/unit")
        if WITHOUT_A_PACKAGE.intersection(directory.parts[:1]):
            continue
        source = Path("zraft", directory).as_posix()
        if not (root / source / "__init__.py").is_file():
            yield f"{name}: there is no package {source}/; move the file to the directory that mirrors its source"
        elif not any(f"{path.stem}_".startswith(f"test_{subject}_") for subject in subjects(root / source)):
            yield (
                f"{name}: name it test_SUBJECT.py or test_SUBJECT_{path.name.removeprefix('test_')}, where SUBJECT is "
                f"a module or a public class (in snake case) of {source}/, or {Path(source).name} for the whole package"
            )


@pytest.mark.slow
def test_each_test_file_is_in_the_directory_of_its_source_and_is_named_after_it():
    problems = list(misplaced(ROOT))
    assert not problems, "\n".join(problems)


def test_a_misplaced_file_gets_advice(tmp_path):
    right = ["io/test_io_forks.py", "io/test_pipe.py", "io/test_pipe_ends.py", "io/test_read_end.py", "fuzz/test_a.py"]
    wrong = ["io/test_pipeline.py", "pipes/test_pipe.py"]
    for name in ["zraft/io/__init__.py", "zraft/io/pipe.py", *(f"tests/unit/{each}" for each in right + wrong)]:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text("class ReadEnd: ...")
    misnamed, without_package = misplaced(tmp_path)
    assert misnamed.startswith("tests/unit/io/test_pipeline.py: name it test_SUBJECT.py or test_SUBJECT_pipeline.py")
    assert without_package.startswith("tests/unit/pipes/test_pipe.py: there is no package zraft/pipes/")
