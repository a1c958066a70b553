"""docs/reference/api.md and its pages are current, and cover the whole public API."""

import re
from importlib import import_module

import pytest

from tests.docs import api_reference
from tests.docs.api_reference import (
    DIRECTORY,
    INDEX,
    MODULES,
    described,
    entries,
    members,
    render,
    render_doc,
    without_items,
)
from tests.docs.api_topics import TOPICS
from tests.docs.markdown import COMMAND, anchor


def headings(path):
    prose = re.sub(r"^```.*?^```", "", path.read_text("utf-8"), flags=re.DOTALL | re.MULTILINE)
    return re.findall(r"^##+ (.*)", prose, re.MULTILINE)


@pytest.mark.slow
def test_the_pages_are_current():
    pages = render()
    assert {INDEX, *DIRECTORY.glob("*.md")} == pages.keys(), f"run: {COMMAND}"
    for path, text in pages.items():
        assert path.read_text("utf-8").splitlines() == text.splitlines(), f"run: {COMMAND}"


@pytest.mark.slow
def test_every_name_has_exactly_one_section_or_is_linked_to_an_identical_one():
    written = [re.sub(r"^zraft\.(\w+\.)?", "", title) for path in DIRECTORY.glob("*.md") for title in headings(path)]
    everything = {entry.name: entry for module in MODULES for entry in entries(module)}
    shared = [section for section in api_reference.sections() if section.is_shared]
    assert sorted(written + [section.entry.name for section in shared]) == sorted(everything)
    for section in shared:
        owner, _, member = section.entry.name.partition(".")
        assert everything[section.heading]._replace(name=section.entry.name) == section.entry
        text = (DIRECTORY / section.file).read_text("utf-8").partition(f"\n## {owner}\n")[2].partition("\n## ")[0]
        assert f"[{member}](#{anchor(section.heading)})" in text


def test_a_common_parameter_is_omitted_only_where_it_has_its_usual_meaning():
    usual = "timeout: The limit."
    doc = "Get.\n\nArgs:\n    {}\n\nReturns:\n    The value."
    assert without_items(doc.format(usual), "Args", [usual]) == "Get.\n\nReturns:\n    The value."
    assert without_items(doc.format(f"key: A key.\n    {usual}"), "Args", [usual]) == doc.format("key: A key.")
    other = doc.format(f"{usual}\n        It applies to each page.")
    assert without_items(other, "Args", [usual]) == other


def test_an_error_or_a_result_is_omitted_only_if_it_says_nothing_else():
    doc = "Get.\n\nReturns:\n    The value.\n\nRaises:\n    Closed: It is closed.\n    Unavailable: It timed out."
    assert without_items(doc, "Raises", ["Unavailable: It timed out."]) == doc.rpartition("\n")[0]
    assert without_items(doc, "Returns", ["The value."]) == doc.replace("Returns:\n    The value.\n\n", "")
    assert without_items(doc, "Returns", ["The"]) == without_items(doc, "Raises", ["Closed: It is"]) == doc


@pytest.mark.slow
def test_a_name_without_a_topic_is_an_error(monkeypatch):
    monkeypatch.setattr(api_reference, "TOPICS", [topic for topic in TOPICS if topic.file != "embedding.md"])
    with pytest.raises(LookupError, match="start_node"):
        render()


@pytest.mark.parametrize("file", [topic.file for topic in TOPICS])
def test_anchors_are_unique(file):
    anchors = [anchor(title) for title in headings(DIRECTORY / file)]
    assert sorted(anchors) == sorted(set(anchors))


@pytest.mark.parametrize("module", MODULES)
def test_every_name_parameter_and_field_is_documented(module):
    problems = []
    for entry in entries(module):
        if not entry.doc:
            problems.append(f"{entry.name} has no docstring")
        # The symmetric difference also catches documented parameters that no longer exist.
        names = set(entry.parameters) ^ described(entry.doc, "Args") if entry.declaration else set()
        names |= set(entry.fields) - described(entry.doc, "Attributes")
        problems += [f"{entry.name}: {name}" for name in sorted(names)]
    assert not problems, "\n".join(problems)


@pytest.mark.parametrize("module", ["zraft", "zraft.recipes"])
def test_async_classes_have_all_members_of_their_twins(module):
    """The pages rely on this when they omit them."""
    exported = import_module(module)
    for name in exported.__all__:
        if name.startswith("Async"):
            twin = getattr(exported, name.removeprefix("Async"))
            assert members(twin).keys() <= members(getattr(exported, name)).keys(), name


def test_every_type_that_users_receive_is_exported():
    everything = [entry for module in MODULES for entry in entries(module)]
    results = [re.findall(r"(?:-> |^\w+: )(.*)", entry.declaration) for entry in everything]
    received = {name for result in results for name in re.findall(r"\b[A-Z]\w+", "".join(result))}
    standard = {"Exception", "Any", "ItemsView", "Iterator", "KeysView", "Mapping", "None", "ValuesView"}
    assert received - {entry.name for entry in everything} - standard == set()


def test_docstrings_become_markdown():
    doc = "Add.\n\n    add(1)\n\n    add(2)\n\nArgs:\n    a, *b: The\n        terms.\n\nReturns:\n    The sum."
    assert render_doc(doc) == (
        "Add.\n\n```python\nadd(1)\n\nadd(2)\n```\n\n**Parameters:** `a`, `*b`: The terms.\n\n**Returns:** The sum."
    )
