"""The overview leads to the rejected appends of a stream, whether or not it exists."""

from console.harness import expect

AGENT = "<img src=x onerror=alert(1)> syslog-ng/4.8"


def test_a_problem_links_to_the_rejected_appends(console, fresh):
    server = fresh().start()
    server.create("logs")
    console.open(server, "/console/streams/logs?tab=rejections")
    console.see("No rejected appends")
    assert server.append("logs", "{", {"User-Agent": "Fluent-Bit"}, raw=True).status == 400
    for stream in ["logs", "lgos"] * 5:
        headers = {"Content-Type": "multipart/form-data", "User-Agent": AGENT}
        assert server.append(stream, 1, headers).status == 415
    for stream, count in (("lgos", 1), ("logs", 2)):
        console.open(server)
        console.click(f"Open stream {stream}")
        rows = console.rows("Rejected appends")
        expect(rows).to_have_count(count)
        expect(rows.first).to_contain_text("415 unsupported_media_type")
        expect(rows.first).to_contain_text(AGENT)
        if stream == "logs":
            console.see("Appends to the stream keep being rejected.")
        console.screenshot(f"rejections-{stream}")
    console.check_fits()
    console.check_accessibility()
