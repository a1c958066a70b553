"""Where the public exceptions are defined, and what `Closed` does to retry loops and cleanups."""

import pickle

import pytest

import zraft
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft import errors, recipes, testing
from zraft.cli.shared.program import ExitStatus, status_for


def test_every_public_exception_is_a_zraft_error_from_one_module():
    public = [getattr(package, name) for package in (zraft, recipes, testing) for name in package.__all__]
    kinds = [each for each in public if isinstance(each, type) and issubclass(each, BaseException)]
    assert {(kind.__module__, issubclass(kind, zraft.ZraftError)) for kind in kinds} == {("zraft.errors", True)}


@pytest.mark.parametrize(
    ("module", "names"),
    [
        ("zraft.recipes.queue.admin", "JobFailed JobNotFound"),
        ("zraft.recipes.replicated.errors", "Diverged ReplicaFailed ResultLost VersionMismatch"),
        ("zraft.local.cluster", "NodeNotFound NotInTime"),
    ],
)
def test_pickles_from_earlier_releases_load(module, names):
    for name in names.split():
        error = pickle.loads(f"c{module}\n{name}\n(Vtext\ntR.".encode())
        assert type(error) is getattr(errors, name) and error.args == ("text",)


@in_virtual_time
async def test_a_loop_that_retries_unavailable_ends_with_its_client(node):
    await node.client.close()
    with pytest.raises(zraft.Closed) as raised:
        await recipes.AsyncQueue(node.client, "jobs").put("job")
    assert not isinstance(raised.value, zraft.Unavailable)
    assert status_for(raised.value) is ExitStatus.UNAVAILABLE


@in_virtual_time
async def test_closed_does_not_replace_the_exception_of_a_job(node):
    queue = recipes.AsyncQueue(node.client, "jobs")
    await queue.put("job")
    with pytest.raises(ZeroDivisionError):
        async with await queue.take(0):
            await node.client.close()
            raise ZeroDivisionError
