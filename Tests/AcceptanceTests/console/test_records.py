"""The records of one stream: browsing, following, sampling, details and appending."""

import base64
import datetime
import json
import subprocess
import threading
import zoneinfo

import pytest

from console.harness import PHONE, expect

ENVELOPE = {"Content-Type": "application/vnd.millrace.records+json"}
BERLIN = zoneinfo.ZoneInfo("Europe/Berlin")
MARKUP = [
    "<img src=x onerror='window.harmed=1'>", "<script>window.harmed=1</script>", "&lt;b&gt;", "{{7*7}}",
    "</td></tr></table><svg onload=window.harmed=1>", "javascript:window.harmed=1"]


def append_records(server, stream, records):
    response = server.request("POST", f"/v1/streams/{stream}/records", json.dumps({"records": records}), ENVELOPE)
    assert response.status == 200, response


def values(console):
    return console.rows("Records").locator("td:last-child")


def expect_numbers(console, numbers):
    expect(values(console)).to_have_text([str(number) for number in numbers])


def expect_state(console, state):
    expect(console.page.locator(".record-state")).to_have_text(state)


def local_time(record):
    return datetime.datetime.fromisoformat(record["timestamp"]).astimezone(BERLIN)


def test_browse_by_page_offset_time_and_key(console, server, stream):
    append_records(server, stream, [{"key": f"k{n % 40}", "value": n} for n in range(120)])
    page = console.open(server, f"/console/streams/{stream}")
    expect_numbers(console, range(119, 69, -1))
    console.click("Older")
    expect_numbers(console, range(69, 19, -1))
    page.reload()
    expect_numbers(console, range(69, 19, -1))
    output = subprocess.run(["bash", "-c", console.copied()], capture_output=True, check=True).stdout
    assert [record["value"] for record in json.loads(output)["records"]] == list(range(69, 19, -1))
    console.click("Earliest")
    expect_numbers(console, range(50))
    console.click("Newer")
    expect_numbers(console, range(50, 100))
    console.fill({"Start at": "offset", "Offset": "117"})
    console.click("Apply")
    expect_numbers(console, [117, 118, 119])
    server.append(stream, 120)
    expect_numbers(console, [117, 118, 119, 120])
    time = local_time(server.read_all(stream)[-1]).replace(tzinfo=None).isoformat(timespec="milliseconds")
    page.get_by_label("Start at").select_option("time")
    page.get_by_label("Time (Europe/Berlin)").evaluate("(input, time) => { input.value = time; }", time)
    console.click("Apply")
    expect_numbers(console, [120])
    console.fill({"Start at": "latest", "Key": "k3"})
    console.click("Apply")
    expect_numbers(console, [83, 43, 3])


@pytest.mark.long
def test_follow_pause_and_page_back_without_a_gap(console, server, stream):
    console.open(server, f"/console/streams/{stream}")
    expect_state(console, "Live")
    server.append(stream, 0)
    expect_numbers(console, [0])
    console.click("Pause")
    server.append_lines(stream, range(1, 100))
    expect_state(console, "Paused")
    expect_numbers(console, [0])
    console.click("Resume")
    expect(values(console).first).to_have_text("99")
    server.append_lines(stream, range(100, 230))
    expect(values(console).first).to_have_text("229")
    oldest = int(values(console).last.inner_text())
    assert 30 <= oldest <= 180
    expect_numbers(console, range(229, oldest - 1, -1))
    console.click("Older")
    expect(values(console).first).to_have_text(str(oldest - 1))


def test_a_fast_stream_is_sampled_and_says_so(console, server, stream):
    console.open(server, f"/console/streams/{stream}")
    expect_state(console, "Live")
    finished = threading.Event()

    def produce():
        while not finished.wait(0.2):
            server.append_lines(stream, range(1000))

    producer = threading.Thread(target=produce)
    producer.start()
    try:
        console.see("This is a sample")
        expect_numbers(console, range(999, 949, -1))
        console.screenshot("sampling")
    finally:
        finished.set()
        producer.join()
    expect_state(console, "Live")
    server.append(stream, "calm")
    expect(values(console).first).to_have_text('"calm"')


def test_a_row_expands_to_the_exact_value_and_has_a_link(console, server, stream):
    text = '{"2":12345678901234567890,"1":1.50,"1":1e400,"escaped":"\\u0041","empty":[]}'
    server.append(stream, text.encode(), {"Record-Key": "ada", "Record-Header-Trace": "t1"}, raw=True)
    page = console.open(server, f"/console/streams/{stream}")
    expect(values(console)).to_have_text([text])
    page.get_by_role("button", name="Record 0 of shard 0").press("Enter")
    expect_state(console, "Paused")
    details = page.locator(".record")
    assert details.locator("pre").text_content() == (
        '{\n  "2": 12345678901234567890,\n  "1": 1.50,\n  "1": 1e400,\n  "escaped": "\\u0041",\n  "empty": []\n}')
    time = local_time(server.read_all(stream)[0]).isoformat(" ", "milliseconds").replace("+", " UTC+")
    expect(details.locator("dd")).to_contain_text([time, "Shard 0, offset 0", "ada", "trace: t1"])
    assert console.copied("Copy value") == text
    console.check_accessibility()
    page.goto(console.copied("Copy link"))
    expect(details).to_contain_text("12345678901234567890")


def test_fields_are_columns_and_a_phone_shows_records_first(console, server, stream):
    wide = {"id": 2} | {f"f{number}": number for number in range(12)}
    values_sent = [{"id": 12345678901234567890, MARKUP[0]: {"a": [MARKUP[1]]}}, wide, [1]]
    server.append_lines(stream, values_sent)
    console.page.set_viewport_size(PHONE)
    page = console.open(server, f"/console/streams/{stream}?from=earliest")
    expect(page.locator("th")).to_have_text(
        ["Details", "Time (Europe/Berlin)", "Offset", "id", MARKUP[0], *list(wide)[1:11], "Other"])
    first = console.rows("Records").first
    expect(first.locator("td")).to_contain_text(["12345678901234567890", json.dumps({"a": [MARKUP[1]]})])
    expect(values(console)).to_have_text(["", "2 more fields", "[1]"])
    expect(console.rows("Records").last).to_be_in_viewport()
    console.check_fits()
    console.click("JSON")
    expect(values(console)).to_have_text([json.dumps(value) for value in values_sent])
    expect(first.locator(".json-key")).to_have_text(['"id"', json.dumps(MARKUP[0]), '"a"'])


def test_markup_and_invisible_characters_are_shown_as_text(console, server, stream):
    append_records(server, stream, [{"key": text, "headers": {"trace": text}, "value": text} for text in MARKUP])
    server.append(stream, "a\u202eb\x1b[31m".encode(), {"Content-Type": "text/plain"}, raw=True)
    page = console.open(server, f"/console/streams/{stream}?from=earliest&open=true")
    expect(values(console)).to_have_text([*map(json.dumps, MARKUP), "text/plain a\\u202eb\\u001b[31m"])
    expect(page.locator(".record-key")).to_have_text([*MARKUP, "–"])
    expect(page.locator(".record")).to_contain_text(f"trace: {MARKUP[0]}")
    assert page.locator("main :is(img, script, iframe)").count() == 0
    console.open(server, "/?stream=%3Cimg%20src%3Dx%20onerror%3Dharmed%3D1%3E&key=%22%3E")
    expect(page.get_by_role("heading", level=1)).to_have_text("<img src=x onerror=harmed=1>")
    expect(page.get_by_role("alert")).to_be_visible()


@pytest.mark.long
def test_binary_and_huge_values_and_long_names(console, server, name):
    name = name.ljust(255, "x")
    server.create(name)
    binary, huge = bytes(range(256)) * 20, "y" * 300_000
    append_records(server, name, [
        {"value_base64": base64.b64encode(binary).decode()}, {"key": "k" * 1000, "value": {"text": huge}}])
    page = console.open(server, f"/console/streams/{name}?from=0&open=true")
    console.see("0040  40 41 42 43")
    console.see("Showing the first 4,096 of 5,120 bytes")
    console.screenshot("binary")
    with page.expect_download() as download:
        console.click("Download")
    assert download.value.path().read_bytes() == binary
    console.open(server, f"/console/streams/{name}?from=1&open=true")
    console.see("Shortened. The whole text has 300,012 characters.")
    console.screenshot("huge")
    page.set_viewport_size(PHONE)
    console.check_fits()
    console.click("Show more")
    console.click("Show more")
    assert json.loads(page.locator(".record pre").text_content()) == {"text": huge}


def test_append_sends_the_value_as_it_was_typed(console, server, stream):
    console.open(server, f"/console/streams/{stream}")
    console.click("Append record")
    console.fill({"Value": "{oops"})
    console.click("Append")
    console.see("The value is not valid JSON.")
    console.fill({"Value": '{"id":12345678901234567890,\n"note":"it\'s $HOME"}', "Key": "käse"})
    console.click("Add header")
    console.fill({"Name of the header": "trace", "Value of the header": "t1"})
    console.screenshot("append")
    subprocess.run(["bash", "-c", console.copied()], capture_output=True, check=True)
    console.click("Append")
    console.see("Appended at offset 1 of shard 0.")
    console.click("Append record")
    console.fill({"Value": "plain é", "Format": "text"})
    console.click("Append")
    expect(values(console)).to_have_count(3)
    by_curl, by_form, text = server.read_all(stream)
    for record in (by_curl, by_form):
        assert record["value"] == {"id": 12345678901234567890, "note": "it's $HOME"}
        assert (record["key"], record["headers"]) == ("käse", {"trace": "t1"})
    assert text["value_text"] == "plain é"


@pytest.mark.long
def test_a_stream_with_many_shards_is_shown_one_shard_at_a_time(console, server, name):
    server.create(name, {"shards": 65})
    server.append(name, 1, shard=64)
    console.open(server, f"/console/streams/{name}")
    console.see("one shard at a time")
    console.click("Shards")
    console.click("Shard 64")
    expect_numbers(console, [1])


@pytest.mark.long
def test_a_missing_stream_is_reported_and_appears_once_it_exists(console, server, name):
    console.open(server, f"/console/streams/{name}")
    console.see("Stream not found")
    console.screenshot("missing")
    server.create(name)
    console.click("Try again")
    expect_state(console, "Live")
    server.request("DELETE", f"/v1/streams/{name}")
    console.see("Stream not found")
    expect(console.page.locator(".record-state")).to_have_count(0)
