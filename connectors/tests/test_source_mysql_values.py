"""source-mysql sends exact values, and the snapshot and the binary log agree on them."""
import decimal
import json
import os
import random

import host
from mysql_replica import Number, Replica, columns, long

DIGITS = "12345678901234567890123456789012345.123456789012345678901234567890"
POINT = "\\x000000000101000000000000000000f03f0000000000000040"
COMMON = {
    "year": {"0": 0, "1901": 1901, "2155": 2155},
    "tinyint": {"-128": -128},
    "tinyint unsigned": {"255": 255},
    "bit(9)": {"257": 257},
    "mediumint": {"-8388608": -8388608},
    "int(8) zerofill": {"42": 42},
    "bigint": {str(-2**63): -2**63},
    "bigint unsigned": {str(2**64 - 1): 2**64 - 1},
    "bit(64)": {str(2**64 - 1): 2**64 - 1},
    "boolean": {"2": 2},
    "decimal(65,30)": {DIGITS: Number(DIGITS), f"-{DIGITS}": Number(f"-{DIGITS}")},
    "decimal(6,2) zerofill": {"1.5": Number("1.50"), "0": Number("0.00")},
    "float": {"0.1": Number("0.1"), "16777215": Number("16777215.0"), "3.402823466e38": Number("3.4028235e+38")},
    "double": {"0.30000000000000004": Number("0.30000000000000004"), "5e-324": Number("5e-324"), "-0e0": Number("0.0")},
    "float(7,2)": {"1.1": Number("1.1")},
    "date": {"0": "0000-00-00", "'2024-00-15'": "2024-00-15", "'2023-02-31'": "2023-02-31"},
    "datetime": {"0": "0000-00-00 00:00:00", "'9999-12-31 23:59:50'": "9999-12-31T23:59:50"},
    "datetime(3)": {"'2024-02-29 12:00:00.5'": "2024-02-29T12:00:00.5"},
    "timestamp(6) NULL": {"0": "0000-00-00 00:00:00", "'2024-03-01 01:00:00.01'": "2024-02-29T19:30:00.01+00:00"},
    "time(2)": {"'-00:00:00.01'": "-00:00:00.01", "'-838:59:59'": "-838:59:59", "0": "00:00:00"},
    "point": {"POINT(1, 2)": POINT},
    "enum('a,b','é','it''s') CHARSET latin1": {"1": "a,b", "2": "é", "3": "it's", "'other'": ""},
    "set('x','ü','z')": {"''": "", "'z,ü'": "ü,z"},
    "set('','a')": {"3": "a"},
    "enum('a','b') CHARSET utf16": {"2": "b"},
    "enum('a') CHARSET binary": {"1": "\\x61"},
    "char(255)": {"'😀 a  '": "😀 a"},
    "char(5) CHARSET utf32": {"'😀 '": "😀"},
    "varchar(300)": {r"""'"\\\n\0%s '""": '"\\\n\0%s ', "''": ""},
    "text CHARSET latin1": {"X'8081E9'": "€\x81é"},
    "text CHARSET sjis": {"'日本語'": "日本語"},
    "binary(4)": {"X'FF'": "\\xff000000", "X'20202020'": "\\x20202020"},
    "varbinary(4) DEFAULT X'FF'": {"X'00FF00'": "\\x00ff00"},
    "longblob": {"''": "\\x", "REPEAT(X'FE', 70000)": "\\x" + "fe" * 70000},
    "json": {r"""'{"a":\n[1.5, null, "😀", 18446744073709551615]}'""": {"a": [Number("1.5"), None, "😀", 2**64 - 1]},
             "'{}'": {}, "'false'": False, "'\"\"'": "", "JSON_ARRAY(1.50)": [Number("1.50")]},
}
UUIDS = ["123e4567-e89b-12d3-a456-426655440000", "01890a5d-ac96-774b-bcce-b302099a8057"]
MARIADB = {
    "uuid": {f"'{one}'": one for one in UUIDS},
    "inet6": {"'::ffff:192.0.2.1'": "::ffff:192.0.2.1", "'2001:db8::'": "2001:db8::"},
    "inet4": {"'192.0.2.0'": "192.0.2.0"},
    "text COLLATE utf8mb4_uca1400_ai_ci": {"'é'": "é", "X'EDA080'": "\ud800"},
    "json NULL": {"'[1.]'": "[1.]"},
}
MYSQL = {"json NULL": {
    "JSON_ARRAY(DATE'2024-02-29', TIME'-01:02:03.5', TIMESTAMP'2024-02-29 01:02:03', X'FF')":
        ["2024-02-29", "-01:02:03.500000", "2024-02-29 01:02:03.000000", "base64:type15:/w=="],
    "JSON_OBJECT('', -70000, 'b', REPEAT('x', 70000), 'c', -1)": {"": -70000, "b": "x" * 70000, "c": -1},
}}


def read_both_ways(mysql, database, literals):
    """Stores a list of SQL literals for each column type. Returns the values that the snapshot and the log agree on."""
    log = Replica(mysql, database)
    definitions = ", ".join(f"c{index} {kind}" for index, kind in enumerate(literals))
    log.execute(f"CREATE TABLE item (id int PRIMARY KEY, {definitions})")
    log.sync()
    rows = [", ".join([str(index), *(list(one)[index] if index < len(one) else "NULL" for one in literals.values())])
            for index in range(max(map(len, literals.values())) + 1)]
    log.execute("SET sql_mode = 'ALLOW_INVALID_DATES', time_zone = '+05:30' /*M! , check_constraint_checks = 0 */",
                *(f"INSERT INTO item VALUES ({row})" for row in rows))
    logged, copied = ({kind: [data[f"c{index}"] for data in records] for index, kind in enumerate(literals)}
                      for records in (log.sync(), Replica(mysql, database).sync()))
    for kind in literals:
        assert typed(logged[kind]) == typed(copied[kind]), kind
    return logged


def typed(values):
    return [(type(value), value) for value in values]


def test_values_are_exact(mysql, mysql_database):
    cases = {**COMMON, **(MARIADB if mysql.is_mariadb else MYSQL)}
    if mysql.execute(None, "SELECT VERSION() LIKE '9.%'") == [(1,)]:
        cases = {"vector(1)": {"TO_VECTOR('[1]')": "\\x0000803f"}, **cases}
    found = read_both_ways(mysql, mysql_database, cases)
    for kind, expected in cases.items():
        assert typed(found[kind][:len(expected) + 1]) == typed([*expected.values(), None]), kind


def test_values_reach_destination_mysql_unchanged(mysql, mysql_database):
    found = read_both_ways(mysql, mysql_database, COMMON)
    source = Replica(mysql, mysql_database)
    config = mysql.config(mysql.create_database())
    messages = host.run("source-mysql", "read", **source.files()).stdout
    messages = messages.replace(f',"namespace":"{mysql_database}"'.encode(), b"")
    catalog = {"streams": [{"stream": {"name": "item", "json_schema": {}}, "sync_mode": "incremental",
                            "destination_sync_mode": "append_dedup", "primary_key": [["id"]]}]}
    assert host.run("destination-mysql", "write", stdin=messages, config=config, catalog=catalog).errors == []
    for index, (kind, values) in enumerate(found.items()):
        for row, stored in mysql.execute(config["database"], f"SELECT id, c{index} FROM item"):
            if kind == "json" and stored is not None:
                assert json.loads(stored, parse_float=Number) == values[row]
            elif isinstance(values[row], Number):
                assert decimal.Decimal(stored) == decimal.Decimal(values[row]), kind
            else:
                assert stored == values[row], kind
    assert mysql.execute(config["database"], "SELECT count(*) FROM item") == source.execute("SELECT count(*) FROM item")


def test_the_log_and_the_snapshot_agree_on_every_character_set(mysql, mysql_database):
    literals = {}
    for name, _, _, width in mysql.execute(None, "SHOW CHARACTER SET"):
        samples = [f"CONVERT('{text}' USING {name})" for text in (r"a\\~[", "é€Яω日本한①～😀 ")]
        literals[f"text CHARSET {name}"] = samples + [f"X'{bytes(range(256)).hex()}'"] * (width == 1)
    read_both_ways(mysql, mysql_database, literals)


def test_the_log_and_the_snapshot_agree_on_random_values(mysql, mysql_database):
    seed = int(os.environ.get("SEED") or os.environ.get("MILLRACE_SEED") or random.randrange(1 << 32))
    print(f"SEED={seed}")
    chance = random.Random(seed)

    def double():
        return float(f"{chance.uniform(-9, 9):.{chance.randrange(17)}f}e{chance.randint(-25, 25)}")

    def clock(hours):
        return f"{chance.randrange(hours)}:{chance.randrange(60)}:{chance.randrange(60)}.{chance.randrange(10**6):06}"

    rows = range(60)
    literals = {kind: [f"{double():.17e}" for _ in rows] for kind in ("float", "double", "double(30,4)")}
    literals["json"] = [f"'{json.dumps([double(), {'n': chance.randint(-2**row, 2**row)}])}'" for row in rows]
    for digits in range(7):
        literals[f"time({digits})"] = [f"'{chance.choice(['', '-'])}{clock(838)}'" for _ in rows]
        for kind in ("datetime", "timestamp"):
            literals[f"{kind}({digits}) NULL"] = [f"'{chance.randint(1971, 2037)}-12-31 {clock(24)}'" for _ in rows]
    for precision in range(1, 66):
        scale = chance.randint(0, min(precision, 30))
        literals[f"decimal({precision},{scale})"] = [
            f"'{chance.randrange(1 - 10**precision, 10**precision) // 10**(row % 9)}e-{scale}'" for row in rows]
    read_both_ways(mysql, mysql_database, literals)


def test_generated_and_invisible_columns_are_sent_but_internal_ones_are_not(mysql, mysql_database):
    replica = Replica(mysql, mysql_database, "o`d %s é")
    index = "UNIQUE (`%s\"`)" if mysql.is_mariadb else "INDEX ((id + 5)), INDEX ((CAST(j AS UNSIGNED ARRAY)))"
    replica.execute("CREATE TABLE `o``d %s é` (id int, `%s\"` text, v int AS (id + 1) VIRTUAL,"
                    f" s int AS (id + 2) STORED, i int DEFAULT 7 INVISIBLE, j json, {index})",
                    "INSERT INTO `o``d %s é` (id, j) VALUES (1, '[1]')")
    records = replica.sync()
    replica.execute("UPDATE `o``d %s é` SET id = 2", "DELETE FROM `o``d %s é`")
    assert [columns(data) for data in records + replica.sync()] == [
        {"id": key, '%s"': None, "v": key + 1, "s": key + 2, "i": 7, "j": [1]} for key in (1, 1, 2, 2)]


@long
def test_a_value_may_span_several_packets(mysql, mysql_database):
    found = read_both_ways(mysql, mysql_database, {"longtext": ["REPEAT('x', 17000000)", "REPEAT('y', 16777209)"]})
    assert found["longtext"] == ["x" * 17_000_000, "y" * 16_777_209, None]
