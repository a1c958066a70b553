"""A program loads only the recipes that it uses."""

import subprocess
import sys

import pytest

from zraft import recipes

pytestmark = pytest.mark.slow

MODULES = {
    "Counter": "counter",
    "Election": "election",
    "Lock": "locks",
    "Mirror": "mirror",
    "Partitioner": "partitioner",
    "Party": "party",
    "Queue": "queue",
    "RateLimit": "rate_limit",
    "Replicated": "replicated",
}
BUILT_ON_LOCKS = {"Election", "Partitioner", "Party", "RateLimit"}


@pytest.mark.parametrize("name", MODULES)
def test_importing_a_recipe_loads_no_other(name):
    program = f"import sys; from zraft.recipes import {name}; print(*sys.modules)"
    modules = subprocess.check_output([sys.executable, "-c", program], text=True, timeout=60).split()
    loaded = {recipe for recipe, module in MODULES.items() if f"zraft.recipes.{module}" in modules}
    assert loaded == ({name, "Lock"} if name in BUILT_ON_LOCKS else {name})


def test_every_recipe_is_listed():
    modules = {getattr(recipes, name).__module__ for name in recipes.__all__} - {"zraft.errors", "zraft.recipes.job_id"}
    assert {module.split(".")[2] for module in modules} == set(MODULES.values())
