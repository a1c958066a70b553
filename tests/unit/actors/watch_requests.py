"""Watch requests for the keys of `applier_harness.entries`."""

from zraft.protocol.codec import Query, encode_query

ALL = (b"", None)


def one(index):
    """Return the range that contains only the key set by entry `index`."""
    return b"key %06d" % index, b"key %06d\0" % index


def watch(token, since, start, end):
    return token, encode_query(Query.WATCH, since, start, end)


def changes(token, since, *fields):
    return token, encode_query(Query.CHANGES, since, b"", None, *fields)
