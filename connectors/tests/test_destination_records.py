"""Compares the operations on whole columns with the same operations on single records."""
import json
import random

import pytest
from millrace_connectors import destination_keys
from millrace_connectors.destination_keys import KeyEncoding, canonical, joined_keys
from millrace_connectors.destination_records import Records
from millrace_connectors.values import decode, json_text

POOLS = [["0", "7", "12"], ["1.0", "-0", "1e2", "1" * 41], ['"a"', '"b c"', '""', '"é"'], ['"7"', '"true"', '"[1]"'],
         [r'"\u0000"', r'"\u0001"', r'"\ud800"'], ["true", "false"], ['{"b":1,"a":[null]}', "[]"], ["null"]]
SPELLINGS = [lambda values: values[0] if type(values[0]) is str else json_text(values[0]),
             lambda values: json_text(values[0]), json_text, lambda values: json_text(values[::-1])]


def random_records(chance):
    """Runs of similar records, between which the members, their order, their types and the record keys can change."""
    pools, records, spell = {}, [], chance.choice(SPELLINGS)
    for _ in range(chance.randint(1, 5)):
        for member in "abc":
            if member not in pools or chance.random() < 0.2:
                pools[member] = sum(chance.sample(POOLS, chance.choice([1, 1, 2])), [])
        members = chance.choice(["abc", "abc", "abc", "cba", "ab", "c", ""])
        spell = spell if chance.random() < 0.8 else chance.choice(SPELLINGS)
        for _ in range(chance.randint(1, 8)):
            data = {member: decode(chance.choice(pools[member])) for member in members}
            key = {"key": str(spell([data.get("a"), data.get("b")]))} if chance.random() < 0.95 else {}
            records.append({"id": f"0-{len(records)}", "emitted_at": decode("1000"), **key, "data": data})
    return records


def in_chunks(records, chance):
    batch = Records()
    while len(batch) < len(records):
        batch.extend(records[len(batch):][:chance.randint(1, 12)])
    return batch


def test_columns_keep_values_types_and_the_order_of_members():
    for chance in map(random.Random, range(500)):
        records = random_records(chance)
        rows = [row for row in range(len(records)) if chance.random() < 0.7]
        for batch, expected in ((in_chunks(records, chance), records),
                                (in_chunks(records, chance).select(rows), [records[row] for row in rows])):
            data = [record["data"] for record in expected]
            assert joined_keys(batch.data, "ab") == [f"{canonical(row.get('a'))},{canonical(row.get('b'))}"
                                                     for row in data]
            assert [(member, column.kinds) for member, column in batch.data.by_member.items()] == [
                (member, {type(row[member]) for row in data if row.get(member) is not None})
                for member in dict.fromkeys(member for row in data for member in row)]
            assert json_text(list(batch)) == json_text(expected)


@pytest.mark.parametrize("fields", ["a", "ab"])
def test_a_batch_rules_out_the_same_key_encodings_as_its_single_records(monkeypatch, fields):
    monkeypatch.setattr(destination_keys, "FIRST_KEYS", 1)
    for chance in map(random.Random, range(1000)):
        records, found, expected = random_records(chance), {}, {}
        together, singly = KeyEncoding(fields, found), KeyEncoding(fields, expected)
        together.observe(in_chunks(records, chance))
        for record in records:
            singly.observe(Records([record]))
        assert together.matches == singly.matches and (found == expected or not singly.matches), json.dumps(records)
