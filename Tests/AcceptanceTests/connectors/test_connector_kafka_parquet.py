"""The Kafka and Parquet connectors in a server, with librdkafka's mock cluster and DuckDB.

SEED repeats the records of a run, but not the timing of its kills.
"""

import base64
import collections
import contextlib
import json
import os
import pathlib
import random
import signal
import sys

import confluent_kafka
import duckdb
import pytest

from support.bucket_service import KEY_ID, SECRET, service
from support.connectors import ConnectorServer
from support.copies import problems_of
from support.polling import until
from support.query_api import create
from support.server import PATIENCE, drawn_seed

PARTITIONS = range(4)  # the mock's default
SELECT = "_key AS key, _headers AS headers, _value AS value"
BINARY_SELECT = SELECT + ", iif(typeof(_value) = 'blob' AND NOT json_valid(_value), 'base64', NULL) AS value_encoding"
KEYS = [None, None, b"", b"a", b"null", b'"a"', "é\n".encode(), b"\xff\x00", b"k" * 2000]
VALUES = [None, b"", b"null", b"1.10", b'"text"', b"text", b"NaN", b"\x00\xff", b"[" * 600 + b"]" * 600,
          '{"é":[12345678901234567890123]}'.encode(), rb'"\ud800"', b"[" + b"[]," * 200 + b"1]"]
HEADERS = [("a", b"1"), ("a", b"2"), ("Mixed Case", b""), ("none", None), ("bytes", b"\xfe")]
Message = collections.namedtuple("Message", "partition key value headers timestamp")


class Kafka:
    """The mock cluster runs inside the producer, and listens on loopback."""

    def __init__(self):
        self.producer = confluent_kafka.Producer({
            "test.mock.num.brokers": 3, "enable.idempotence": True, "log_level": 0})
        brokers = self.producer.list_topics(timeout=PATIENCE).brokers.values()
        self.config = {"bootstrap_servers": ",".join(f"{broker.host}:{broker.port}" for broker in brokers)}

    def send(self, topic, messages):
        for message in messages:
            self.producer.produce(topic, **message._asdict())
        assert self.producer.flush(PATIENCE) == 0

    def read(self, topic):
        messages, ended = [], set()
        self.producer.list_topics(topic, timeout=PATIENCE)  # creates the topic if necessary
        with contextlib.closing(confluent_kafka.Consumer({
                "bootstrap.servers": self.config["bootstrap_servers"], "group.id": "test", "log_level": 0,
                "enable.auto.commit": False, "enable.partition.eof": True, "fetch.wait.max.ms": 10})) as consumer:
            consumer.assign([confluent_kafka.TopicPartition(topic, partition, 0) for partition in PARTITIONS])
            while len(ended) < len(PARTITIONS):
                one = consumer.poll(PATIENCE)
                if one.error():
                    ended.add(one.partition())
                else:
                    messages.append(
                        Message(one.partition(), one.key(), one.value(), one.headers() or [], one.timestamp()[1]))
        return messages


@pytest.fixture
def kafka():
    return Kafka()


@pytest.fixture
def millrace(tmp_path):
    server = ConnectorServer(tmp_path / "server", kinds=("source-postgres",))
    for kind in ("source-kafka", "destination-kafka", "destination-parquet"):
        definition = {"command": [str(pathlib.Path(sys.executable).parent / kind)]}
        (server.directory / f"types/{kind}.json").write_text(json.dumps(definition))
    with server:
        yield server


def kill(millrace, name):
    """Kills a connector's program or the server. The restart skips the connector's backoff."""
    if name == "server":
        millrace.kill()
        return millrace.start()
    with contextlib.suppress(ProcessLookupError):
        os.kill(millrace.wait_program(f"bin/{name}"), signal.SIGKILL)
    millrace.act(name, "restart")


def import_topic(millrace, kafka, schedule=None, **config):
    millrace.connect("source-kafka", "source-kafka", {**kafka.config, **config},
                     streams=[{"name": "in", "stream": "events"}], **({"schedule": schedule} if schedule else {}))


def patch(millrace, name, **fields):
    response = millrace.request("PATCH", f"/v1/connectors/{name}", fields)
    assert response.status == 200, response


def wait_for_error(millrace, name, text):
    millrace.wait_for(name, lambda connector: text in str(connector["last_error"]))


def by_key(messages):
    """Groups messages whose order must be kept: those of one key, and those of one partition without a key."""
    groups = collections.defaultdict(list)
    for message in messages:
        groups[message.partition if message.key is None else message.key].append(message[1:])
    return groups


def parquet_rows(folder, columns):
    if not list(folder.glob("*.parquet")):
        return []
    return duckdb.sql(f"SELECT {columns} FROM read_parquet('{folder}/*.parquet', union_by_name = true)").fetchall()


def test_messages_keep_their_keys_headers_and_order_after_kills(millrace, kafka, tmp_path):
    chance, sent = random.Random(drawn_seed()), []

    def send():
        for _ in range(chance.randint(100, 300)):
            key = chance.choice(KEYS)
            partition = chance.choice(PARTITIONS) if key is None else len(key) % len(PARTITIONS)
            headers = chance.sample(HEADERS, chance.randrange(4))
            sent.append(Message(partition, key, chance.choice(VALUES), headers, len(sent) + 1))
            kafka.producer.produce("in", **sent[-1]._asdict())
        kafka.send("in", [])

    send()
    import_topic(millrace, kafka)
    millrace.connect("destination-kafka", "destination-kafka", {**kafka.config, "id_header": "id"}, stream="events")
    millrace.connect("destination-parquet", "destination-parquet", {"path": str(tmp_path), "flush_seconds": 0},
                     stream="events")
    for victim in chance.sample(["server", "source-kafka", "destination-kafka", "destination-parquet"], 4):
        until(lambda: len(millrace.read_all("events")) >= len(sent))
        send()
        if chance.random() < 0.5:
            until(lambda: len(parquet_rows(tmp_path / "events", "1")) >= len(sent))
        kill(millrace, victim)
    send()
    until(lambda: len(millrace.read_all("events")) >= len(sent))
    until(lambda: len(parquet_rows(tmp_path / "events", "DISTINCT timestamp")) == len(sent))
    until(lambda: len({message.timestamp for message in kafka.read("events")}) == len(sent))

    records = millrace.read_all("events")
    assert sorted(record["value"]["timestamp"] for record in records) == [message.timestamp for message in sent]
    for record in records:
        key = sent[record["value"]["timestamp"] - 1].key
        assert record.get("key") == (key if key is None else (base64.b64encode(key) if 0xff in key else key).decode())
    assert sorted(parquet_rows(tmp_path / "events", "timestamp")) == [(message.timestamp,) for message in sent]
    first_copies = {}
    for message in kafka.read("events"):
        first_copies.setdefault(message.headers.pop(), message)
    assert by_key(first_copies.values()) == by_key(sent)


def test_a_plain_stream_is_rejected_until_select_names_its_keys_and_headers(millrace, kafka):
    millrace.create("plain")
    millrace.append("plain", {"n": 1}, {"Record-Key": "ada", "Record-Header-Trace": "t1"})
    millrace.append("plain", b"\xff\x00", {"Record-Key": "ada", "Content-Type": "application/octet-stream"}, raw=True)
    millrace.append("plain", b"text", {"Record-Key": "ada", "Content-Type": "text/plain"}, raw=True)
    millrace.append("plain", None, {"Record-Key": "ada"})
    millrace.connect("out", "destination-kafka", {**kafka.config, "message_bytes_max": 1000}, stream="plain")
    wait_for_error(millrace, "out", SELECT)
    patch(millrace, "out", select=BINARY_SELECT)
    until(lambda: len(kafka.read("plain")) >= 4)
    assert [message[1:4] for message in kafka.read("plain")] == [
        (b"ada", b'{"n":1}', [("trace", b"t1")]), (b"ada", b"\xff\x00", []), (b"ada", b"text", []), (b"ada", None, [])]
    millrace.append("plain", "x" * 1000)
    wait_for_error(millrace, "out", "message_bytes_max")


def test_expired_messages_are_reported_and_a_recreated_topic_fails_the_source(millrace, kafka):
    kafka.send("in", [Message(0, None, b'{\n"n": 1}', [], 1)])
    import_topic(millrace, kafka, "every 1h", follow=False, value_format="bytes")
    millrace.wait_for("source-kafka", "completed")
    assert [record["value"]["value"] for record in millrace.read_all("events")] == ['{\n"n": 1}']

    recreated = Kafka()
    recreated.send("in", [Message(0, None, b"other", [], 2)] * 2)
    patch(millrace, "source-kafka", config={**recreated.config, "follow": False})
    wait_for_error(millrace, "source-kafka", "recreated")

    # The mock keeps 5 MiB of each partition.
    kafka.send("in", [Message(0, None, b"x" * 900_000, [], 3)] * 8)
    patch(millrace, "source-kafka", config={**kafka.config, "follow": False})
    until(lambda: "Kafka deleted the offsets 1 to" in str(problems_of(millrace, "source-kafka")))
    until(lambda: millrace.read_all("events")[-1]["value"]["offset"] == 8)


def test_a_bucket_has_each_record_once_after_a_reset_and_a_replacement(millrace, bucket, tmp_path):
    def rows():
        folder = tmp_path / "download"
        folder.mkdir(exist_ok=True)
        for file in folder.iterdir():
            file.unlink()
        for name, content in bucket.objects(".parquet").items():
            (folder / name.removeprefix("sales/")).write_bytes(content)
        return sorted(parquet_rows(folder, "id, CAST(price AS text)"))

    def append(ids):
        for number in ids:
            millrace.append("sales", {"id": number, "price": 1.5}, {"Record-Key": str(number)})

    millrace.create("sales", {"shards": 3})
    append(range(10))
    config = {"path": bucket.url, "endpoint": f"http://127.0.0.1:{service().port}", "access_key_id": KEY_ID,
              "secret_access_key": SECRET, "flush_seconds": 0}
    schema = {"type": "object", "properties": {"price": {"type": "number", "millrace": {"scale": 2}}}}
    millrace.connect("out", "destination-parquet", config, stream="sales", schema=schema)
    until(lambda: len(rows()) >= 10)
    millrace.act("out", "reset?force=true")
    append(range(10, 20))
    until(lambda: len(rows()) >= 20)
    assert rows() == [(number, "1.50") for number in range(20)]
    patch(millrace, "out", where="id < 5")
    millrace.act("out", "reset?replace=true")
    until(lambda: rows() == [(number, "1.50") for number in range(5)])


def test_a_view_keeps_the_types_of_its_input(millrace, tmp_path):
    millrace.create("sales", {"table": True, "columns": {
        "id": {"type": "bigint", "key": True}, "sold": "timestamptz", "day": "date", "price": "numeric(10,2)",
        "paid": "boolean"}})
    millrace.append("sales", {"id": 1, "sold": "2026-01-02T04:04:05+01:00", "day": "2026-01-02", "price": 9.5,
                              "paid": True})
    create(millrace, "views", "report", "SELECT id, sold, day, price, paid, price * 3 AS triple FROM sales")
    millrace.connect("out", "destination-parquet", {"path": str(tmp_path), "flush_seconds": 0}, stream="report")
    assert until(lambda: parquet_rows(tmp_path / "report", "typeof(COLUMNS('^(sold|day|price|paid)$'))")) == [
        ("TIMESTAMP WITH TIME ZONE", "DATE", "DECIMAL(10,2)", "BOOLEAN")]
    values = "epoch(sold), CAST(day AS text), CAST(price AS text), paid, triple, _airbyte_meta"
    assert parquet_rows(tmp_path / "report", values) == [(1767323045, "2026-01-02", "9.50", True, 28.5, None)]


def test_a_captured_table_keeps_the_types_of_its_database(millrace, postgres, tmp_path):
    database = postgres.create_database()
    with postgres.connect(database) as connection:
        connection.execute("""CREATE TABLE items (id int PRIMARY KEY, price numeric(8,2), seen timestamp, photo bytea,
            days date[], extra jsonb, unused boolean)""")
        connection.execute(r"""INSERT INTO items
            VALUES (1, 9.5, '2026-01-02 03:04:05.5', '\xff', '{2026-01-02}', '{"a": 1}', NULL)""")
        connection.commit()
    config = {**postgres.config(database), "replication": {"method": "cdc", "slot": database}}
    millrace.connect("in", "source-postgres", config, schedule="once", streams=[{"name": "items", "stream": "items"}])
    millrace.wait_for("in", "completed")
    millrace.connect("out", "destination-parquet", {"path": str(tmp_path)}, stream="items")
    columns = "COLUMNS('^[a-z]')"
    assert until(lambda: parquet_rows(tmp_path / "items", f"typeof({columns})")) == [
        ("BIGINT", "DECIMAL(8,2)", "TIMESTAMP", "BLOB", "DATE[]", "JSON", "BOOLEAN")]
    assert parquet_rows(tmp_path / "items", f"CAST({columns} AS text), _airbyte_meta") == [
        ("1", "9.50", "2026-01-02 03:04:05.5", r"\xFF", "[2026-01-02]", '{"a":1}', None, None)]
