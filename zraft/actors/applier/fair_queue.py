"""Shares the applier's time between client connections by cost (deficit round robin)."""

from __future__ import annotations

from collections import OrderedDict

from zraft.protocol.wire.tokens import lane_of


class FairQueue:
    """A set of request tokens. Connections take turns of `quantum` work units, and each is served in arrival order."""

    def __init__(self, quantum: int) -> None:
        self._quantum = quantum
        self._lanes: OrderedDict[int, OrderedDict[int, None]] = OrderedDict()
        self._spent: dict[int, int] = {}

    def __bool__(self) -> bool:
        return bool(self._lanes)

    def __contains__(self, token: int) -> bool:
        return token in self._lanes.get(lane_of(token), ())

    def add(self, token: int) -> None:
        lane = lane_of(token)
        if lane not in self._lanes:
            self._lanes[lane], self._spent[lane] = OrderedDict(), 0
        self._lanes[lane][token] = None

    def discard(self, token: int) -> None:
        lane = lane_of(token)
        if (tokens := self._lanes.get(lane)) is not None:
            tokens.pop(token, None)
            if not tokens:
                del self._lanes[lane], self._spent[lane]

    def clear(self) -> None:
        self._lanes.clear()
        self._spent.clear()

    def first(self) -> int:
        """Return the token to serve next, without removing it. The queue must not be empty."""
        while self._spent[lane := next(iter(self._lanes))] >= self._quantum:
            self._spent[lane] -= self._quantum
            self._lanes.move_to_end(lane)
        return next(iter(self._lanes[lane]))

    def charge(self, token: int, units: int) -> None:
        """Record work for the token's connection, which skips turns if it has exceeded its share."""
        lane = lane_of(token)
        if lane in self._spent:
            self._spent[lane] += units
