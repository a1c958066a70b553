"""Where the public exceptions are defined, and what `Closed` does to retry loops and cleanups."""

import pytest

import zraft
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft import errors, recipes, testing, txn
from zraft.cli.shared.program import ExitStatus, status_for

NODE_ERRORS = (errors.StorageError, errors.ImpossibleState, errors.NodeMustStop)
"""The bases of the errors that stop a node, and are not part of the API."""


def exceptions_among(values):
    return {each for each in values if isinstance(each, type) and issubclass(each, BaseException)}


def exported_by(*packages):
    return exceptions_among(getattr(package, name) for package in packages for name in package.__all__)


def test_every_public_exception_is_a_zraft_error_from_one_module():
    kinds = exported_by(zraft, txn, recipes, testing)
    assert {(kind.__module__, issubclass(kind, zraft.ZraftError)) for kind in kinds} == {("zraft.errors", True)}


def test_every_public_exception_is_importable_from_zraft():
    defined = {kind for kind in exceptions_among(vars(errors).values()) if not issubclass(kind, NODE_ERRORS)}
    assert exported_by(zraft) == defined | exported_by(txn, recipes, testing)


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
