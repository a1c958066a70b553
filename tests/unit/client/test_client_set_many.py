"""The error of `set_many` is true of all its keys."""

import asyncio

import pytest

import zraft
from zraft.client.core.core import ClientCore


def in_thread(endpoint, values):
    with zraft.Client([endpoint]) as client:
        client.set_many(values)


def in_task(endpoint, values):
    async def main():
        async with zraft.AsyncClient([endpoint]) as client:
            await client.set_many(values)

    asyncio.run(main())


@pytest.mark.parametrize("set_many", [in_thread, in_task])
@pytest.mark.parametrize(
    ("late", "error", "written"),
    [([b"late"], zraft.OutcomeUnknown, b"early"), ([b"early", b"late"], zraft.Unavailable, None)],
)
def test_unavailable_means_that_no_key_was_written(client, node, monkeypatch, set_many, late, error, written):
    submit = ClientCore.submit

    def with_no_time_left(core, request, deadline, *others):
        is_late = request.arguments and request.arguments[-1] in late
        return submit(core, request, 0.0 if is_late else deadline, *others)

    monkeypatch.setattr(ClientCore, "submit", with_no_time_left)
    with pytest.raises(error) as raised:
        set_many(node.endpoint, {"a": "early", "b": "late"})
    assert (client.get("a"), client.get("b")) == (written, None)
    assert ("was not applied" in str(raised.value)) == (written is None)
