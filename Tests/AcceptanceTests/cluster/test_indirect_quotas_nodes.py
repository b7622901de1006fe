"""In a cluster, dead letters count against `stored_bytes` too, whichever nodes own the shards."""

import pytest

from support.quotas import LIMIT, check_dead_letters


@pytest.mark.parametrize("limited", ["tokens", "streams"])
def test_dead_letters_wait_at_the_limit(tokens, limited):
    # A node learns the sizes of other nodes' shards with a delay, so it can exceed the limit briefly.
    check_dead_letters(tokens, limited, 2 * LIMIT)
