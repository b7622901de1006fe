"""Dead letters and the records of source connectors count against `stored_bytes`, and are delayed rather than lost."""

import pytest

from support.connectors import ConnectorServer
from support.polling import until
from support.quotas import LIMIT, RECORDS, check_dead_letters, create_limited_stream, remove_limit, total
from support.tokens import Tokens


@pytest.fixture(scope="module")
def tokens(tmp_path_factory):
    with ConnectorServer(tmp_path_factory.mktemp("server")) as server:
        yield Tokens(server.port, tmp_path_factory.mktemp("foreign"))
        assert server.alive, server.log_text()


@pytest.mark.parametrize("limited", ["tokens", "streams"])
def test_dead_letters_wait_at_the_limit(tokens, limited):
    check_dead_letters(tokens, limited, LIMIT)


@pytest.mark.parametrize("limited", ["tokens", "streams"])
def test_a_source_stops_at_the_limit_and_resumes_from_its_checkpoint(tokens, limited):
    name = f"copy-{limited}"
    connector = f"/v1/connectors/{name}"
    owner = create_limited_stream(tokens, name, limited, "connectors:admin")
    assert tokens.ask("PUT", connector, {
        "type": "source-odd", "config": {"behaviour": "count", "count": RECORDS, "pad": 1000}, "schedule": "once",
        "streams": [{"name": "numbers", "stream": name}]})[0] == 201

    error = until(lambda: tokens.ask("GET", connector)[2]["last_error"])
    assert error["type"] == "transient_error" and "stored_bytes" in error["message"]
    assert LIMIT / 2 < total(tokens, name, "bytes") <= LIMIT
    remove_limit(tokens, owner)
    until(lambda: total(tokens, name, "tail") >= RECORDS)
    records = tokens.ask("GET", f"/v1/streams/{name}/records?limit=1000")[2]["records"]
    assert sorted(record["value"]["id"] for record in records) == list(range(RECORDS))
