"""The client checks the types of arguments before it sends a request."""

import pytest

import zraft


@pytest.mark.parametrize(
    ("method", "argument", "error", "word"),
    [
        ("set_members", "n1", TypeError, "list"),
        ("advance_revision", "7", zraft.InvalidRequest, "integer"),
        ("revoke_leases", None, TypeError, "owner"),
    ],
)
def test_the_client_rejects_an_argument_of_the_wrong_type(method, argument, error, word):
    with zraft.Client(["tcp://127.0.0.1:1"], credentials="") as client, pytest.raises(error, match=word):
        getattr(client, method)(argument)
