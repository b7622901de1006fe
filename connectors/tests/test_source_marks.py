"""Both sources mark their snapshots, declare their columns, and repair gaps while other tables keep flowing."""
import contextlib
import json
import subprocess
import sys

import host
import mysql_replica
import postgres_replica
import pytest

NUMBERS = ("(WITH RECURSIVE s (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM s WHERE i < 109)"
           " SELECT a.i * 110 + b.i AS i FROM s a, s b) numbers")


class Source:
    """A host that applies marks as Millrace does, for the tables `item` and `other`."""

    def __init__(self, kind, config, namespace, execute):
        self.kind, self.config, self.namespace, self.execute = kind, config, namespace, execute
        self.accepts_marks = True
        self.state = None
        self.rows = {"item": {}, "other": {}}
        self.sent = {}
        """The keys that have a record in each unfinished snapshot."""
        self.columns, self.marks, self._records, self._marks = {}, [], [], []
        execute("CREATE TABLE item (id int PRIMARY KEY, n int)", "CREATE TABLE other (id int PRIMARY KEY, n int)",
                "INSERT INTO item VALUES (1, 1), (2, 2)")

    def files(self):
        streams = [{"stream": {"name": name, "namespace": self.namespace}, "sync_mode": "incremental",
                    "millrace": {"snapshots": self.accepts_marks}} for name in self.rows]
        return {"config": self.config, "catalog": {"streams": streams}, "state": self.state}

    def take(self, message):
        trace = message.get("trace", {})
        if message["type"] == "RECORD":
            assert not self._marks and (message["record"]["stream"] in self.columns or not self.accepts_marks)
            self._records.append(message["record"])
        elif trace.get("type") == "COLUMNS":
            self.columns[trace["columns"]["stream_descriptor"]["name"]] = trace["columns"]["json_schema"]["properties"]
        elif trace.get("type") == "SNAPSHOT":
            self._marks.append((trace["snapshot"]["stream_descriptor"]["name"], trace["snapshot"]["status"]))
        elif message["type"] == "STATE":
            self.state = [message["state"]]
            self._commit()

    def _commit(self):
        for record in self._records:
            data, rows = record["data"], self.rows[record["stream"]]
            self.sent.get(record["stream"], set()).add(data["id"])
            rows[data["id"]] = data.get("n")
            if data["_ab_cdc_deleted_at"]:
                del rows[data["id"]]
        for name, status in self._marks:
            if status == "STARTED":
                self.sent[name] = set()
            else:
                sent = self.sent.pop(name)
                self.rows[name] = {key: n for key, n in self.rows[name].items() if key in sent}
        self.marks += self._marks
        self._records, self._marks = [], []

    def sync(self, until=lambda: False):
        """Runs the source, and stores its messages until the condition is true. Returns its errors."""
        self.marks, self._records, self._marks = [], [], []
        result = host.run(f"source-{self.kind}", "read", **self.files())
        for message in result.messages:
            self.take(message)
            if until():
                break
        return result.errors

    @contextlib.contextmanager
    def following(self):
        """Runs the source with the shortest slices. Yields a function that stores messages until a condition holds."""
        def read_until(condition):
            while not condition():
                line = process.stdout.readline()
                assert line and b'"ERROR"' not in line, line
                self.take(json.loads(line))

        self.config["follow"] = True
        _, *arguments = host.command(f"source-{self.kind}", "read", **self.files())
        script = (f"import sys, millrace_connectors.source_{self.kind} as source; source.snapshot.SLICE_ROWS = 5000;"
                  " sys.modules[source.__name__ + '.capture'].SLICE_SECONDS = 0; source.main()")
        with subprocess.Popen([sys.executable, "-c", script, *arguments], stdout=subprocess.PIPE) as process:
            try:
                yield read_until
            finally:
                process.kill()

    def gaps(self):
        return self.state[0]["global"]["stream_states"][0]["stream_state"].get("gaps", {})

    def is_equal(self):
        return not self.sent and all(
            rows == dict(self.execute(f"SELECT id, n FROM {name}")) for name, rows in self.rows.items())


@pytest.fixture(params=["postgres", "mysql"])
def source(request):
    if request.param == "mysql":
        replica = mysql_replica.Replica(request.getfixturevalue("mysql"), request.getfixturevalue("mysql_database"))
        return Source("mysql", replica.config, replica.database, replica.execute)
    server, database = request.getfixturevalue("server"), request.getfixturevalue("database")

    def execute(*statements):
        with server.connect(database) as connection:
            cursor = [connection.execute(statement) for statement in statements][-1]
            return cursor.fetchall() if cursor.description else []

    return Source("postgres", postgres_replica.Replica(server, database).config, "public", execute)


def test_columns_are_declared_and_a_rewriting_migration_is_read_again(source):
    assert source.sync() == [] and source.is_equal()
    assert set(source.marks) == {(name, status) for name in source.rows for status in ("STARTED", "COMPLETE")}
    if source.kind == "postgres":
        source.execute("CREATE EXTENSION citext")
    source.execute("ALTER TABLE item ADD price decimal(10,2) DEFAULT 1.5,"
                   f" ADD name {'citext' if source.kind == 'postgres' else 'text'}")
    assert source.sync() == [] and source.is_equal() and source.marks[-1] == ("item", "COMPLETE")
    declared = {name: schema["millrace"] for name, schema in source.columns["item"].items()}
    assert list(declared) == ["id", "n", "price", "name"]
    assert declared["id"].keys() == ({"type", "key"} if source.kind == "postgres" else {"type"})
    assert declared["price"]["scale"] == 2 and declared["price"]["type"].endswith("(10,2)")
    assert declared["name"]["ignores_case"] is True
    assert source.sync() == [] and source.marks == []


def test_a_repair_continues_after_each_state(source):
    source.sync()
    source.execute("TRUNCATE item", "INSERT INTO item VALUES (3, 3)")
    assert source.sync(until=lambda: source.marks) == [] and source.marks == [("item", "STARTED")]
    assert source.sync(until=lambda: source.sent["item"] and source.marks) == []
    source.execute("UPDATE item SET id = 4")
    assert source.sync() == [] and source.is_equal() and source.gaps() == {}


def test_an_explicit_on_gap_is_not_repaired_until_it_is_removed(source):
    source.sync()
    source.execute("TRUNCATE item")
    for on_gap, failures in (("fail", 1), ("continue", 0)):
        source.config["on_gap"] = on_gap
        assert len(source.sync()) == failures and source.marks == [] and list(source.gaps()) == ["truncated"]
    del source.config["on_gap"]
    assert source.sync() == [] and source.is_equal() and source.gaps() == {}


def test_gaps_that_cannot_be_repaired_are_reported(source):
    source.sync()
    source.execute("TRUNCATE item")
    source.sync(until=lambda: source.marks)
    source.accepts_marks = False
    assert len(source.sync()) == (source.kind == "mysql") and list(source.gaps()) == ["changes_missing"]
    source.accepts_marks = True
    old_key = "PRIMARY KEY" if source.kind == "mysql" else "CONSTRAINT item_pkey"
    source.execute(f"ALTER TABLE item DROP {old_key}, ADD PRIMARY KEY (n)")
    assert len(source.sync()) == (source.kind == "mysql") and "key_changed" in source.gaps()


def test_other_tables_flow_while_a_large_table_is_read_again(source):
    source.execute(f"INSERT INTO item SELECT i + 3, 0 FROM {NUMBERS}")
    source.sync()
    with source.following() as read_until:
        source.execute("ALTER TABLE item ADD m int DEFAULT 1")
        read_until(lambda: source.sent.get("item"))  # the connector now blocks on the full pipe
        source.execute("INSERT INTO other VALUES (1, 1)", "UPDATE item SET n = 9 WHERE id IN (1, 12000)",
                       "DELETE FROM item WHERE id IN (2, 12001)")
        read_until(lambda: source.rows["other"])
        assert len(source.sent["item"]) < 12_000
        read_until(lambda: not source.sent)
    assert source.is_equal()


@pytest.mark.parametrize("source", ["postgres"], indirect=True)
@pytest.mark.parametrize("removal", ["DROP TABLE brief", "ALTER TABLE item DETACH PARTITION brief"])
def test_a_repair_removes_all_rows_of_a_partition_that_existed_only_between_two_runs(source, removal):
    source.execute("DROP TABLE item", "CREATE TABLE item (id int PRIMARY KEY, n int) PARTITION BY RANGE (id)",
                   "CREATE TABLE kept PARTITION OF item FOR VALUES FROM (0) TO (10)", "INSERT INTO item VALUES (1, 1)")
    source.sync()
    source.marks.clear()
    source.execute("CREATE TABLE brief PARTITION OF item FOR VALUES FROM (10) TO (20)",
                   "INSERT INTO item VALUES (10, 1)", "INSERT INTO item VALUES (11, 1)", removal)
    with source.following() as read_until:
        read_until(lambda: ("item", "COMPLETE") in source.marks)
    assert source.rows["item"] == {1: 1}


@pytest.mark.parametrize("source", ["mysql"], indirect=True)
def test_a_large_table_is_read_in_one_piece_if_cascades_interrupt_its_slices(source):
    source.execute("INSERT INTO other VALUES " + ", ".join(f"({key}, 0)" for key in range(20)),
                   f"INSERT INTO item SELECT i + 3, i % 20 FROM {NUMBERS}",
                   "ALTER TABLE item ADD FOREIGN KEY (n) REFERENCES other (id) ON DELETE CASCADE")
    if source.execute("SHOW VARIABLES LIKE 'innodb_native_foreign_keys'"):
        pytest.skip("the server logs cascades")
    source.sync()
    source.marks.clear()
    with source.following() as read_until:
        source.execute("DELETE FROM other WHERE id = 0")
        for key in (1, 2):  # the connector blocks on the full pipe during the slices, and then during the whole read
            read_until(lambda key=key: source.marks.count(("item", "STARTED")) == 2 * key)
            source.execute(f"DELETE FROM other WHERE id = {key}")
        read_until(lambda: not source.sent)
        assert set(source.rows["item"].values()) == set(source.rows["other"]) == set(range(2, 20))


@pytest.mark.parametrize("source", ["mysql"], indirect=True)
def test_checksum_statements_need_no_snapshot(source):
    columns = "db, tbl, chunk, chunk_index, lower_boundary, upper_boundary, this_cnt, this_crc"
    source.execute(f"CREATE TABLE sums ({columns.replace(',', ' text,')} text, chunk_time float, master_crc text)")
    source.sync()
    source.execute("SET binlog_format = STATEMENT", "DELETE FROM `sums` WHERE db = 'shop' AND tbl = 'item'",
                   f"REPLACE INTO `{source.namespace}`.`sums` ({columns}) SELECT 'shop', 'item', '1', NULL, NULL, NULL,"
                   " COUNT(*) AS cnt, BIT_XOR(CRC32(n)) AS crc FROM item /*checksum table*/",
                   "UPDATE `sums` SET chunk_time = '0.1', master_crc = 'f' WHERE db = 'shop'")
    assert source.sync() == [] and source.marks == []
    source.execute("SET binlog_format = STATEMENT", "DELETE FROM item WHERE id = 1")
    assert source.sync() == [] and source.is_equal()
