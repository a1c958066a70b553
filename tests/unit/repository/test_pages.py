"""The links, files, settings and error messages that the manual mentions must exist."""

import ast
import re
from configparser import ConfigParser
from functools import cache
from pathlib import Path

import pytest

import zraft.net
from bin.checkout_files import shipped
from zraft.node.config import load_config, reader
from zraft.recipes.queue import exponential_backoff

ROOT = Path(__file__).resolve().parents[3]
PATHS = shipped("*.md", "benchmarks/README.md", "docs/**/*.md")
PAGES = {path.relative_to(ROOT).as_posix(): path.read_text("utf-8") for path in sorted(PATHS)}
FENCED = re.compile(r"^ *```.*?^ *```", re.DOTALL | re.MULTILINE)


def anchors(page):
    """Return the anchors that GitHub gives to the headings of a page."""
    titles = re.findall(r"^#+ (.*)", FENCED.sub("", page), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-") for title in titles}


def links(name):
    """Yield the file and the anchor of each link on a page, except links to other sites."""
    for target in re.findall(r"\]\((?!https://)([^)\s]+)\)", PAGES[name]):
        file, _, anchor = target.partition("#")
        yield ((ROOT / name).parent / file).resolve() if file else ROOT / name, anchor


@pytest.mark.slow
@pytest.mark.parametrize("name", PAGES)
def test_links_lead_somewhere(name):
    assert [path for path, _ in links(name) if not path.is_file()] == []
    assert [(path, each) for path, each in links(name) if each and each not in anchors(path.read_text("utf-8"))] == []


def test_the_installed_manual_has_every_page_and_all_that_they_link_to():
    setup = ConfigParser()
    setup.read(ROOT / "setup.cfg")
    installed = {
        ROOT / Path(folder).relative_to("share/doc/zraft") / path.name
        for folder, patterns in setup["options.data_files"].items()
        for pattern in patterns.split(", ")
        for path in ROOT.glob(pattern)
    }
    assert {*PATHS, *(path for name in PAGES for path, _ in links(name))} - installed == set()
    assert set(shipped("deploy/**/[!.]*")) - installed == set()


def test_the_contents_list_every_page():
    indexes = ("docs/README.md", "docs/reference/api.md", "docs/internals/README.md")
    listed = {path for name in indexes for path, _ in links(name)}
    assert set(PATHS) - listed <= {ROOT / "README.md", ROOT / "docs/README.md"}


@pytest.mark.slow
def test_the_pages_and_headings_that_other_files_name_exist():
    """Messages, help texts, docstrings, the console, alerts and dashboards send their readers there."""
    folders = ("zraft", "bin", "benchmarks", "examples", "configs", "deploy")
    paths = [path for path in shipped(*(f"{folder}/**/[!.]*" for folder in folders)) if path not in PATHS]
    assert {".py", ".js", ".html", ".json", ".yml", ".c"} <= {path.suffix for path in paths}
    text = "".join(path.read_text("utf-8", errors="replace") for path in paths)
    named = set(re.findall(r"([\w/-]+\.md)\b(?:#([\w-]+))?", text))
    assert {name for name, _ in named} - PAGES.keys() == set()
    assert [(name, anchor) for name, anchor in named if anchor and anchor not in anchors(PAGES[name])] == []
    headings = re.findall(r"see '(.*?)' in (\S+\.md)", text)
    headings += [(heading, name) for name, heading in re.findall(r'(docs/\S+\.md), "(.*?)"', text)]
    assert headings
    assert [(heading, name) for heading, name in headings if f"# {heading}\n" not in PAGES[name]] == []


@pytest.mark.skipif(not (ROOT / ".github").is_dir(), reason="a source distribution has no .github")
def test_github_finds_the_contributing_guide():
    [target] = re.findall(r"\]\(\.\./(.*?)\)", (ROOT / ".github/CONTRIBUTING.md").read_text("utf-8"))
    assert PAGES[target].startswith("# Contributing\n")


@pytest.mark.parametrize("name", PAGES)
def test_named_files_exist(name):
    """Paths are relative to the page, the checkout, the package or the unit tests. Tutorials create their own."""
    folders = [ROOT / each for each in ("", "zraft", "zraft/statemachine", "tests/unit", "tests/unit/actors")]
    folders.append((ROOT / name).parent)
    shown = re.findall(r"^```python\n# (\S+)$", PAGES[name], re.MULTILINE)
    named = set(re.findall(r"`([\w/]+\.py)`", PAGES[name])).difference(shown)
    assert [path for path in sorted(named) if not any((folder / path).is_file() for folder in folders)] == []


@pytest.mark.slow
def test_the_files_that_module_docstrings_name_exist():
    """The manual sends contributors to them. A path is relative to the module or to a directory above it."""
    missing = []
    for path in (ROOT / "zraft").rglob("*.py"):
        docstring = re.match(r'(?:""".*?""")?', path.read_text("utf-8"), re.DOTALL)[0]
        folders = [folder for folder in path.parents if folder.is_relative_to(ROOT)]
        named = re.findall(r"`(\w+/[\w/]+\.(?:py|js))`", docstring)
        missing += [(path, name) for name in named if not any((folder / name).is_file() for folder in folders)]
    assert missing == []


def test_queues_in_examples_retry_for_ten_minutes():
    texts = [*PAGES.values(), *(path.read_text("utf-8") for path in shipped("examples/**/*.py"))]
    limits = [int(limit) for text in texts for limit in re.findall(r"Queue\(.*max_attempts=(\d+)", text)]
    assert sum(map(exponential_backoff, range(1, min(limits)))) > 600


def test_every_key_of_the_configuration_is_explained():
    rows = PAGES["docs/reference/configuration.md"]
    explained = {key for row in re.findall(r"^\| (`.*?) \|", rows, re.MULTILINE) for key in re.findall(r"`(\w+)`", row)}
    assert explained == {*reader._REQUIRED, *reader._OPTIONAL}


def test_the_configurations_of_three_machines_and_of_a_fourth_are_valid(tmp_path):
    members = []
    pages = PAGES["docs/guides/deployment.md"] + PAGES["docs/guides/membership.md"]
    for text in re.findall(r"^ *```yaml\n(.*?)^ *```", pages, re.DOTALL | re.MULTILINE):
        file = tmp_path / "node.yaml"
        file.write_text(re.sub(r"^   ", "", text, flags=re.MULTILINE))
        members.append(list(load_config(file).cluster))
    assert members == [["n1", "n2", "n3"], ["n4"]]


def messages():
    """Return the error messages that the first columns of tables quote."""
    tables = re.findall(r"^\| message \|.*\n\|.*\n((?:\|.*\n)+)", "".join(PAGES.values()), re.MULTILINE)
    return [text for row in "".join(tables).splitlines() for text in re.findall(r"`(.*?)`", row.split(" | ")[0])]


def templates_in(node):
    """Yield the string literals below `node`, except docstrings. Each field of an f-string becomes `{}`."""
    if isinstance(node, ast.JoinedStr):
        yield "".join(part.value if isinstance(part, ast.Constant) else "{}" for part in node.values)
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value
    if not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
        for child in ast.iter_child_nodes(node):
            yield from templates_in(child)


@cache
def sources():
    """Map the product's files to their text, with adjacent literals joined. The simulator is not part of it."""
    paths = [path for path in (ROOT / "zraft").rglob("*.py") if not path.is_relative_to(ROOT / "zraft/sim")]
    return {path: re.sub(r'"\s*f?"', "", path.read_text("utf-8")) for path in paths}


@cache
def templates_of(path):
    return list(templates_in(ast.parse(path.read_bytes())))


def is_in_one_string(fragments):
    pattern = re.compile(".*".join(map(re.escape, fragments)), re.DOTALL)
    candidates = [path for path, text in sources().items() if all(each in text for each in fragments)]
    return any(pattern.search(text) for path in candidates for text in templates_of(path))


@pytest.mark.slow
@pytest.mark.parametrize("message", messages())
def test_messages_to_operators_are_in_the_code(message):
    """Only at `...` may a message continue in another string. Names, numbers and addresses are placeholders."""
    clauses = [re.split(r"\b(?:ADDR|[A-Z]|n\d|web|write|read)\b", clause) for clause in message.split("...")]
    fragments = [[part.strip(" ,:;") for part in parts if part.strip(" ,:;")] for parts in clauses]
    assert any(fragments)
    assert [each for each in fragments if each and not is_in_one_string(each)] == []


def test_each_reliance_on_libzmq_names_a_test():
    rows = zraft.net.__doc__.split("\n- ")[1:]
    named = [re.findall(r"([\w/]+\.py)::(\w+)", row) for row in rows]
    assert rows and all(named)
    for path, name in (each for row in named for each in row):
        assert f"def {name}(" in (ROOT / "tests/unit" / path).read_text("utf-8")
