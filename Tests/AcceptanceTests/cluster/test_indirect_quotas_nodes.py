"""In a cluster, dead letters count against `stored_bytes` too, whichever nodes own the shards."""

import pytest

from pooled import new_cluster, restart
from support.quotas import LIMIT, check_dead_letters
from support.tokens import Tokens


@pytest.mark.parametrize("limited", ["tokens", "streams"])
def test_dead_letters_wait_at_the_limit(tokens, limited):
    # A node learns the sizes of other nodes' shards with a delay, so it can exceed the limit briefly.
    check_dead_letters(tokens, limited, 2 * LIMIT)


def test_a_full_token_cannot_append_just_after_a_start(tmp_path):
    with new_cluster() as cluster:
        node = cluster.start()["n1"]
        tokens = Tokens(node.port, tmp_path)
        secret = tokens.make("full", ["streams:append:orders"], limits={"stored_bytes": str(LIMIT)})
        record = {"pad": "x" * (LIMIT * 3 // 4)}
        assert tokens.ask("POST", "/v1/streams/orders/records", record, secret)[0] == 200
        restart(cluster, node)
        assert tokens.ask("POST", "/v1/streams/orders/records", record, secret)[2]["code"] == "quota_full"
        assert tokens.ask("POST", "/v1/streams/orders/records", {}, secret)[0] == 200
