"""Released and current gateways accept each other's tokens, so they can be upgraded one at a time."""

from urllib.error import HTTPError, URLError

import pytest

from tests.compatibility.released import CURRENT_CODE, Cluster, cli, releases_since
from tests.compatibility.warehouse_data import PASSWORD, gateway, log_in, post
from zraft.auth import directory
from zraft.local.cluster import eventually
from zraft.protocol.kinds import Role


def accepts(url, token):
    try:
        post(f"{url}/v3/auth/status", {}, token)
    except HTTPError as error:
        with error:
            assert error.code == 401
        return False
    except (ConnectionError, URLError):  # a gateway closes its connections when it reloads an identity
        return accepts(url, token)
    return True


@pytest.mark.parametrize("version", releases_since("0.5.0"))
def test_mixed_gateways_share_tokens(releases, version):
    with Cluster(CURRENT_CODE, nodes=1, auth=True) as cluster:
        folder = cluster.credentials.parent
        directory.add(folder, "warehouse", Role.WRITE)
        directory.set_password(folder, "warehouse", PASSWORD)
        cluster.start()
        with gateway(releases[version], cluster) as old, gateway(CURRENT_CODE, cluster) as new:
            assert accepts(new, log_in(old)) and accepts(old, log_in(new))


def test_gateways_of_0_4_0_share_tokens_before_and_after_a_rotation(releases):
    with Cluster(CURRENT_CODE, nodes=1, auth=True) as cluster:
        folder = cluster.credentials.parent
        directory.add(folder, "warehouse", Role.WRITE)
        cli(releases["0.4.0"], "auth", "set-password", folder, "warehouse", stdin=PASSWORD)
        cluster.start()
        with gateway(releases["0.4.0"], cluster) as old, gateway(CURRENT_CODE, cluster) as new:
            old_token, new_token = log_in(old), log_in(new)
            assert accepts(new, old_token) and accepts(old, new_token)

            directory.rotate(folder, "warehouse")
            eventually("both have the new key", lambda: not accepts(old, old_token) and not accepts(new, old_token))
            assert accepts(new, new_token)
            tokens = [log_in(old), log_in(new)]
            assert all(accepts(url, token) for url in (old, new) for token in tokens)

            directory.set_password(folder, "warehouse", PASSWORD)
            eventually(
                "all are revoked", lambda: not any(accepts(url, token) for url in (old, new) for token in tokens)
            )
