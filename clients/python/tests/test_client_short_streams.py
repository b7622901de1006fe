"""Closing, creation on append, multi-stream reads and last records."""

import pytest

import millrace


def test_readers_and_consumers_end_and_appends_fail_after_a_close(url, stream):
    name = f"{stream}.job"
    with millrace.Client(url) as client:
        client.append(name, 1, key="k", create={"idle_ttl": "1h"})
        assert client.get_stream(name)["idle_ttl"] == "1h"
        client.append_many(name, [millrace.New(2, key="k")], close=True)
        reader = client.tail(name, from_="earliest")
        assert [record.value for record in reader] == [1, 2] and reader.is_closed
        assert client.last_record(name, "k").value == 2 and client.last_record(name, "other") is None
        client.create_subscription(name, name, start="earliest")
        values = []
        with client.new_consumer(name) as consumer:
            consumer.run(lambda message: values.append(message.value))
        assert values == [1, 2]
        with pytest.raises(millrace.StreamClosed):
            client.append(name, 3)
        with pytest.raises(millrace.StreamClosed), client.new_producer(name) as producer:
            producer.append(3).result()


def test_tail_many_includes_later_streams_and_resumes(url, stream):
    names = [stream, f"{stream}.later"]
    with millrace.Client(url) as client:
        client.append(stream, 1, close=True)
        seen = next(event for event in client.tail_many(names) if event.kind == "closed")
        client.append(names[1], 2, create=True)
        client.close_stream(names[1])
        events = list(client.tail_many(names, cursor=seen.cursor))
        assert [(event.kind, event.stream) for event in events] == [
            (kind, names[1]) for kind in ("stream", "record", "closed")]
        assert events[1].record.value == 2
        assert f"/v1/records?prefix={stream}&ticket=" in client.create_ticket_for_many(prefix=stream)
        with pytest.raises(TypeError):
            next(client.tail_many(stream))
