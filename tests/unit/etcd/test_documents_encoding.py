"""Lists are encoded directly, and base64 is accepted as clients write it."""

import base64
import json
import random

import pytest
from google.protobuf.json_format import MessageToDict

from zraft.etcd import documents
from zraft.etcd.errors import EtcdError
from zraft.etcd.rpc_pb2 import PutRequest, RangeResponse, TxnRequest

DATA = bytes(range(256))


@pytest.mark.parametrize("seed", range(20))
def test_a_list_is_encoded_as_protobuf_would(seed):
    rng = random.Random(seed)
    response = RangeResponse(header={"revision": 9, "cluster_id": 2**64 - 1}, more=rng.random() < 0.5, count=7)
    for _ in range(rng.randrange(4)):
        key, value, lease = rng.randbytes(rng.randint(1, 99)), rng.choice([b"", DATA]), rng.choice([0, -5, 2**62])
        response.kvs.add(key=key, value=value, lease=lease, create_revision=2, mod_revision=2**55, version=3)
    assert documents.dump_message(response) == documents.dump(MessageToDict(response, preserving_proto_field_name=True))


@pytest.mark.parametrize(
    "text",
    [
        base64.b64encode(DATA),
        base64.urlsafe_b64encode(DATA).rstrip(b"="),
        base64.encodebytes(DATA),
        base64.encodebytes(DATA).replace(b"\n", b"\r\n"),
    ],
    ids=["standard", "URL-safe", "wrapped", "wrapped on Windows"],
)
def test_base64_reaches_protobuf_in_the_url_safe_alphabet(text, monkeypatch):
    decode = base64.urlsafe_b64decode
    monkeypatch.setattr(base64, "urlsafe_b64decode", lambda data: decode(data.translate(None, b"+/")))
    body = json.dumps({"success": [{"request_put": {"value": text.decode()}}]})
    assert next(documents.read_all(body, TxnRequest)).success[0].request_put.value == DATA


def test_text_that_is_not_base64_is_quoted_as_it_was_sent():
    with pytest.raises(EtcdError, match="must be base64, not 'a/b c'"):
        next(documents.read_all('{"key": "a/b c"}', PutRequest))
