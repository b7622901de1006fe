"""Seeded random tests of the console's JSON handling, shell quoting, DOM updates and graph layout."""

import itertools
import json
import os
import random
import subprocess

import pytest

SEED = int(os.environ.get("SEED", "1"))
CHARACTERS = "ab '\"\\$`!*;&|<>(){}[],:#~=@\n\t\r\x1b\x7f\u0085\u202e\u2028é😀"
NUMBERS = ["0", "-0", "1.50", "1e400", "-1E-400", "12345678901234567890", "9007199254740993", "0.1000000000000000055"]


def random_text(chance):
    return "".join(chance.choices(CHARACTERS, k=chance.randrange(8)))


def random_tokens(chance, depth=0):
    """Returns the tokens of a JSON value, which may have duplicate and numeric keys."""
    kind = chance.randrange(5 if depth < 4 else 3)
    if kind < 3:
        string = json.dumps(random_text(chance), ensure_ascii=chance.random() < 0.5)
        return [[chance.choice(NUMBERS), string, chance.choice(["true", "false", "null"])][kind]]
    tokens = []
    for index in range(chance.randrange(4)):
        name = [json.dumps(chance.choice(["2", "1", "value", "__proto__"])), ":"] if kind == 4 else []
        tokens += [","] * (index > 0) + name + random_tokens(chance, depth + 1)
    return ["[", *tokens, "]"] if kind == 3 else ["{", *tokens, "}"]


def run(console, server, module, function, argument):
    """Calls a JavaScript function with a module of the console and an argument."""
    console.open(server, "/livez")
    script = f"async argument => ({function})(await import('/console/assets/core/{module}.js'), argument)"
    return console.page.evaluate(script, argument)


def test_record_values_are_parsed_and_formatted_without_any_change(console, server):
    chance = random.Random(SEED)
    values = [random_tokens(chance) for _ in range(300)]
    texts = [chance.choice(["", " "]).join(tokens) for tokens in values]
    results = run(console, server, "json", """({parse, formatted}, texts) => texts.map(text => {
      const {value, big} = parse(`{"shard":0,"offset":"1","value":${text},"big":18446744073709551615}`);
      return [value.text, Array.from(formatted(value.text), token => token.text.trim()), String(big)];
    })""", texts)
    assert results == [[text, tokens, "18446744073709551615"] for text, tokens in zip(texts, values, strict=True)]


def test_the_shell_reads_quoted_words_back_exactly(console, server):
    chance = random.Random(SEED)
    words = [random_text(chance) for _ in range(500)]
    command = run(console, server, "curl", "({shellQuote}, words) => words.map(shellQuote).join(' ')", words)
    assert command.isprintable()
    printed = subprocess.run(["bash", "-c", f"printf '%s\\0' {command}"], capture_output=True, check=True).stdout
    assert printed.decode().split("\0")[:-1] == words


def test_updating_a_tree_gives_the_same_result_as_building_it(console, server):
    chance = random.Random(SEED)

    def children(depth):
        return [
            chance.choice(["x", "y", "\u202e"]) if depth > 2 or chance.random() < 0.3 else
            [chance.choice(["p", "b"]), {name: chance.choice([None, "1", "2"]) for name in ("key", "class", "title")},
             children(depth + 1)]
            for _ in range(chance.randrange(5))]

    differences = run(console, server, "dom", """({h, update}, trees) => {
      const build = nodes => nodes.map(node => typeof node === "string" ? node : h(node[0], node[1], build(node[2])));
      const root = h("div");
      return trees.filter(tree => (update(root, build(tree)), !root.isEqualNode(h("div", null, build(tree)))));
    }""", [children(0) for _ in range(100)])
    assert differences == []


@pytest.mark.parametrize("layout", ["layOut", "layOutVertically"])
def test_any_pipeline_is_drawn_within_the_limit_with_all_its_edges_and_no_overlap(console, server, layout):
    chance = random.Random(SEED)
    pipelines = [
        [{"name": f"q{number}", "inputs": [f"s{chance.randrange(size)}" for _ in range(chance.randint(1, 3))],
          "into": f"s{chance.randrange(size)}"} for number in range(size)] for size in [*range(1, 25), 3000]]
    drawings = json.loads(run(console, server, "../pipeline/graph", """async ({buildGraph, choose}, input) => {
      const {layout, pipelines} = JSON.parse(input);
      const layouts = await import("/console/assets/pipeline/layout.js");
      const layOut = group => layouts[layout](group, 330);
      const drawings = pipelines.map(
        items => choose([...buildGraph([{type: "query", items}], []).values()], "q0").groups.map(layOut));
      return JSON.stringify(drawings, (_, value) => value?.name ?? value);
    }""", json.dumps({"layout": layout, "pipelines": pipelines})))
    for queries, groups in zip(pipelines, drawings, strict=True):
        shown = [box["vertex"] for group in groups for box in group["boxes"]]
        assert "q0" in shown and len(set(shown)) == len(shown) <= 80
        edges = {(stream, query["name"]) for query in queries for stream in query["inputs"]}
        edges |= {(query["name"], query["into"]) for query in queries}
        drawn = {(edge["from"], edge["to"]) for group in groups for edge in group["edges"]}
        assert drawn == {edge for edge in edges if set(edge) <= set(shown)}
        for group in groups:
            places = sorted((box["x"], box["y"]) for box in group["boxes"])
            assert all(0 <= x <= group["width"] - 160 and 0 <= y <= group["height"] - 72 for x, y in places)
            assert all(b[0] - a[0] >= 160 or b[1] - a[1] >= 72 for a, b in itertools.pairwise(places))


def test_database_urls_are_parsed_as_libpq_does(console, server):
    configs = {
        "postgresql://": {"port": 5432},
        "postgres://app:p?s@s@[::1]:5433,b/shop?ssl=true&options=endpoint%3Dep&user=me@x": {
            "host": "::1,b", "port": 5433, "database": "shop", "username": "me@x", "password": "p?s@s",
            "ssl_mode": "require", "parameters": {"options": "endpoint=ep", "port": "5433,5432"}},
        "postgres://app@%2Frun": {"host": "/run", "port": 5432, "database": "app", "username": "app"},
        "postgres:///shop?host=/run&port=1": {"host": "/run", "port": 1, "database": "shop"},
        "postgres://db:5432?password=a@b": {"host": "db", "port": 5432, "password": "a@b"},
        "mysql://app@db/shop?ssl-mode=REQUIRED": {
            "host": "db", "port": 3306, "database": "shop", "username": "app", "ssl_mode": "require"},
        "postgres://app:secret/shop": None, "postgres://app:1/x@db/shop": None, "mysql://app@db": None,
        "postgres://app:p@s?s@db/shop?ssl=true": None}
    parsed = run(console, server, "../connectors/database-url", """({parseURL}, urls) => urls.map(url => {
      try { return parseURL(url).config; } catch { return null; }
    })""", list(configs))
    assert parsed == list(configs.values())
