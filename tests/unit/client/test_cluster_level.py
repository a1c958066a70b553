"""The choice between a mechanism and its fallback for older clusters."""

import pytest

from zraft.client.cluster_level import RECHECK_SECONDS, ClusterLevel
from zraft.errors import InvalidRequest, OutcomeUnknown
from zraft.protocol.rejections import Reason, with_reason


def rejection(reason):
    return with_reason(InvalidRequest("rejected"), reason)


class Chooser:
    def __init__(self):
        self.now = 17.3
        self.level = ClusterLevel(lambda: self.now)

    async def tried(self, level, error=None):
        """Return the names of the paths that ran. The current one raises `error`, if there is one."""
        ran = []

        async def current():
            ran.append("current")
            if error is not None:
                raise error
            return ran

        async def fallback():
            ran.append("fallback")
            return ran

        return await self.level.choose(level, current, fallback)


@pytest.mark.parametrize("reason", [Reason.NO_CLAIM, Reason.NO_GRANT_IN_PUT, Reason.NO_INCREMENT])
async def test_a_rejected_level_is_skipped_until_it_is_checked_again(reason):
    chooser = Chooser()
    assert await chooser.tried(5) == ["current"]
    assert await chooser.tried(5, rejection(reason)) == ["current", "fallback"]
    chooser.now += RECHECK_SECONDS - 0.3
    assert await chooser.tried(5) == ["fallback"]
    assert await chooser.tried(4) == ["current"]
    chooser.now += 0.7
    assert await chooser.tried(5) == ["current"]


@pytest.mark.parametrize("reason", [Reason.NO_AUTO_REVOKE, Reason.NO_PROCESS, Reason.NO_INCREMENT])
async def test_a_rejected_level_rules_out_the_higher_ones(reason):
    chooser = Chooser()
    assert await chooser.tried(4, rejection(reason)) == ["current", "fallback"]
    assert await chooser.tried(5) == ["fallback"]


@pytest.mark.parametrize("error", [rejection(Reason.NO_CLAIM), rejection(Reason.TOO_LARGE), OutcomeUnknown("timeout")])
async def test_an_error_that_does_not_rule_out_the_level_is_raised(error):
    chooser = Chooser()
    with pytest.raises(type(error)):
        await chooser.tried(4, error)
    assert await chooser.tried(4) == ["current"]
