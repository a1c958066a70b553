"""Comparisons and operations for `Client.txn`.

Example:
    from zraft.txn import delete, get, key, put

    result = client.txn(
        [key("stock/42").value == "1", key("order/7").version == 0],
        then=[put("order/7", "alice"), delete("stock/42")],
        otherwise=[get("stock/42")],
    )
"""

from zraft.client.txn import (
    Attribute,
    Comparison,
    Keys,
    Operation,
    TxnResult,
    between,
    delete,
    entry,
    get,
    increment,
    key,
    prefix,
    put,
    range,
    txn,
)

__all__ = [
    "Attribute",
    "Comparison",
    "Keys",
    "Operation",
    "TxnResult",
    "between",
    "delete",
    "entry",
    "get",
    "increment",
    "key",
    "prefix",
    "put",
    "range",
    "txn",
]
