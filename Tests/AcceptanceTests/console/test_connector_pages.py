"""The console's pages for connectors, and the form that it generates from a JSON Schema."""

import contextlib
import json
import re
import sqlite3
import sys

import pytest

from console import form_source
from console.form_source import MARKUP, PASSWORD
from console.harness import expect
from support.connectors import ConnectorServer
from support.copies import Copy, Database, update, wait_for_no_problems
from support.polling import until
from support.server import drawn_seed


@pytest.fixture(scope="module")
def server():
    running = ConnectorServer(kinds=["destination-sqlite", "source-scripted"])
    command = [sys.executable, "-S", form_source.__file__]
    (running.directory / "types/source-shop.json").write_text(json.dumps({"command": command}))
    with running:
        yield running


def control(console, name, role="textbox"):
    return console.front.get_by_role(role, name=name, exact=True)


def test_create_and_edit_a_source_with_a_generated_form(console, server):
    page = console.open(server, "/console/connectors")
    console.click("Create connector")
    console.see("Destinations")
    console.screenshot("connector-types")
    console.click("source-shop")
    console.see(f"setup guide (https://example.org/setup).\nNo port. {MARKUP}")
    console.click("Check connection")
    console.see("Host is required.")
    control(console, "Host").fill("db")
    control(console, "Password").fill("wrong")
    console.click("Check connection")
    console.see(f"The check failed: Login rejected {MARKUP}")
    control(console, "Password").fill(PASSWORD)
    console.fill({"Name": "shop", "Account ID": "9007199254740993", "refunded": True, "Compress": False, "Run": "once"})
    console.click("Add to Reports")
    control(console, "Report name").fill("daily")
    control(console, "Report token").fill("report-secret")

    console.click("Edit as JSON")
    text = page.get_by_label("Configuration as JSON").input_value()
    assert "9007199254740993" in text and PASSWORD not in text and "report-secret" not in text
    console.fill({"Configuration as JSON": text.replace("{", '{"extra": [1],', 1)})
    console.click("Edit as a form")
    console.click("Check connection")
    console.see("The check succeeded.")
    console.click("Discover streams")
    console.see(f"public.orders {MARKUP}")
    console.fill({"settings": True, "Millrace stream": "shop.settings"})
    console.check_accessibility()
    console.screenshot("connector-create-end")
    page.get_by_label("Name", exact=True).scroll_into_view_if_needed()
    console.screenshot("connector-create")
    console.click("Create and start")
    expect(page.get_by_label("Log lines")).to_contain_text(f"Reading db {MARKUP}")
    server.wait_for("shop", "completed")
    console.screenshot("connector-log")
    expected = {
        "host": "db", "port": 5432, "credentials": {"method": "password", "password": PASSWORD}, "mode": "shop",
        "region": "eu", "account": 9007199254740993, "schemas": ["public"], "events": ["refunded"], "compress": False,
        "reports": [{"name": "daily", "token": "report-secret"}], "internal": "kept", "extra": [1]}

    def received(run):
        return until(lambda: server.read_all("shop.settings")[run:])[0]["value"]

    assert received(0) == expected

    console.click("Settings")
    expect(control(console, "Password")).to_have_value("")
    assert console.copied(within=console.front.locator("form")).endswith("'{}'")
    control(console, "Host").fill("replica")
    control(console, "Report name").fill("weekly")
    console.click("Check connection")
    console.see("The check succeeded.")
    console.click("Save")
    console.see("Saved the settings.")
    expected |= {"host": "replica", "reports": [{"name": "weekly", "token": "report-secret"}]}
    assert received(1) == expected
    console.screenshot("connector")

    console.click("Settings")
    control(console, "Authentication", "combobox").select_option(label="Private key")
    control(console, "Key").fill("line 1\nline 2")
    console.click("Remove Reports 1")
    console.click("Save")
    assert received(2) == expected | {"credentials": {"method": "key", "key": "line 1\nline 2"}, "reports": []}
    assert page.evaluate("window.harmed") is None


@pytest.mark.long
def test_operate_the_sqlite_destination(console, server, tmp_path):
    server.create("orders")
    server.append_lines("orders", [{"id": 1, "total": 5}, {"id": 1, "total": 7}, {"id": 2, "total": 0}])
    page = console.open(server, "/console/connectors?new=destination-sqlite")
    control(console, "Database file").fill("relative.db")
    console.fill({"Name": "export", "Stream to export": "orders", "Mode": "append_dedup", "Primary key": "id"})
    console.fill({"Where (SQL)": "total > 0"})
    console.screenshot("destination-create")
    console.click("Create and start")
    console.see("Created the connector export.")
    server.wait_for("export", lambda connector: connector["last_error"])
    console.click("Settings")
    console.see("The last run failed")
    console.screenshot("connector-failed")
    control(console, "Database file").fill(str(tmp_path / "orders.db"))
    console.click("Restart")
    console.see("Started a new run")
    console.click("Save")
    server.wait_for("export", lambda connector: connector["lag"] == "0")
    with contextlib.closing(sqlite3.connect(tmp_path / "orders.db")) as database:
        assert database.execute("SELECT id, total FROM orders").fetchall() == [(1, 7)]
    expect(page.locator(".stats > div", has_text="Filtered out")).to_contain_text(re.compile("out[1-9]"))
    expect(page.locator(".facts")).to_contain_text("total > 0")
    console.click("State")
    expect(page.get_by_label("Checkpoint", exact=True)).to_contain_text("offsets")
    console.check_accessibility()

    console.click("Pause")
    server.wait_for("export", "paused")
    console.choose("Reset")
    console.fill({"Type export to confirm": "export"})
    console.click("Reset")
    console.see("Reset the connector.")
    console.click("Resume")
    console.see("Resumed the connector.")
    assert server.connector("export")["desired_state"] == "running"

    console.click("Connectors")
    expect(console.rows("Connectors").filter(has_text="export")).to_contain_text("destination-sqlite")
    console.screenshot("connectors")
    console.click("export")
    console.choose("Delete")
    console.fill({"Type export to confirm": "export"})
    console.click("Delete")
    console.see("Deleted the connector export.")
    assert server.get("/v1/connectors/export").status == 404


@pytest.mark.long
def test_dismiss_and_repair_a_copy_and_edit_its_dead_letter_stream(console, server, tmp_path):
    server.create("items")
    server.create("dead")
    server.append_lines("items", [{"id": n, "n": n} for n in (1, 2, 3)])
    copy = Copy(server, Database.sqlite(tmp_path / "copy.db"), "copied", "items")
    copy.expect((1, 1), (2, 2), (3, 3))
    update(server, "copied", where="n > 1")
    console.open(server, "/console/connectors/copied")
    console.click("Dismiss connector copied")
    console.click("Dismiss")
    wait_for_no_problems(server, "copied")

    console.choose("Reset")
    console.fill({"Replace all rows of the target table": True, "Type copied to confirm": "copied"})
    console.click("Reset")
    copy.expect((2, 2), (3, 3))

    console.click("Settings")
    console.fill({"Dead-letter stream": "dead", "Keep a row when a later record does not match the filter": True})
    console.click("Save")
    console.see("Unmatched rows")
    assert server.connector("copied")["dead_letter"] == {"stream": "dead"}


def test_an_action_sends_its_body_and_the_form_keeps_a_mirror(console, server):
    stream = {"name": "rows", "stream": "rows", "primary_key": [["id"]]}
    server.connect("file", "source-scripted", {"lines": []}, schedule="once", streams=[stream])
    request = {"method": "PATCH", "path": "/v1/connectors/file", "body": {"streams": [{**stream, "mirror": True}]}}
    problem = {
        "kind": "copy_differs", "severity": "critical", "resource": {"type": "connector", "name": "file"},
        "since": "2026-01-01T00:00:00.000Z", "message": "The table was truncated.", "next_step": "Mirror the stream.",
        "action": {"name": "reset", "destructive": True, "requests": [request]}}
    listing = {"items": [problem], "total": 1, "missing_nodes": []}
    console.page.route("**/v1/problems", lambda route: route.fulfill(json=listing))
    console.open(server, "/console/connectors/file")
    console.click("Reset connector file")
    console.see('"mirror":true')
    console.fill({"Type file to confirm": "file"})
    console.click("Reset")
    console.see("mirrored")
    console.click("Settings")
    expect(control(console, "Delete vanished rows", "checkbox")).to_be_checked()
    console.screenshot("connector-mirror")
    assert console.copied(within=console.front.locator("form")).endswith("'{}'")


ROUND_TRIPS = """async seed => {
  const { schemaForm } = await import("/console/assets/connectors/schema-form.js");
  const { equal, mergePatch } = await import("/console/assets/core/documents.js");
  const random = limit => (seed = (seed * 48271 + 1) % 2147483647) % limit;
  const pick = list => list[random(list.length)];
  const names = ["a", "b", "constructor", "__proto__", "x/y"];
  const members = make => Object.fromEntries(names.filter(() => random(2)).map(name => [name, make()]));
  const schema = depth => pick([
    () => ({ type: pick(["string", "integer", "boolean", "object", ["string", "null"]]), default: pick(["d", 1]) }),
    () => ({ enum: ["p", 2] }), () => ({ airbyte_secret: true }), () => ({ $ref: pick(["#", "#/missing"]) }),
    ...depth ? [() => ({ type: "array", items: schema(depth - 1) }), () => object(depth - 1),
      () => ({ oneOf: [object(depth - 1), object(depth - 1)] })] : []])();
  const object = depth => ({ type: "object", properties: { z: { type: "string" }, ...members(() => schema(depth)) } });
  const value = depth => pick([() => pick(["", "p", "a\\r\\nb", "****", 2, 1.5, true, false]),
    ...depth ? [() => members(() => value(depth - 1)), () => [value(depth - 1), value(depth - 1)]] : []])();
  const isMap = one => typeof one === "object" && one !== null && !Array.isArray(one);
  function apply(target, patch) {
    if (!isMap(patch)) return patch;
    const result = new Map(Object.entries(isMap(target) ? target : {}));
    for (const [name, one] of Object.entries(patch)) {
      if (one === null) result.delete(name);
      else result.set(name, apply(result.get(name), one));
    }
    return Object.fromEntries(result);
  }
  for (let round = 0; round < 300; round++) {
    const [root, before, after] = [object(2), members(() => value(2)), members(() => value(2))];
    const read = schemaForm(root, before).read({ validate: false });
    if (!equal(read, before)) return JSON.stringify({ root, before, read });
    if (!equal(apply(before, mergePatch(before, after)), after)) return JSON.stringify({ before, after });
  }
  return null;
}"""


def test_an_untouched_form_returns_any_configuration_unchanged(console, server):
    seed = drawn_seed() % 2**31
    assert console.open(server, "/console/connectors").evaluate(ROUND_TRIPS, seed) is None, f"seed {seed}"
