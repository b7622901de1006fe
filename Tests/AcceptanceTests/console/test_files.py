"""The console's files: embedding, types, caching, compression, size and the Content Security Policy."""

import gzip
import posixpath
import re
import sys

import pytest

from support.server import ROOT

sys.path.append(str(ROOT / "scripts"))

import embed_console  # noqa: E402

TYPES = {"html": "text/html", "css": "text/css", "js": "text/javascript", "svg": "image/svg+xml"}
DOCUMENTS = {"index.html": "/console", "docs.html": "/docs", "millrace.js": "/millrace.js"}


def with_imports(names):
    """Returns the files, and the modules and style sheets that they always load."""
    found = set(names)
    for name in names:
        text = (embed_console.CONSOLE / name).read_text()
        found |= {posixpath.normpath(f"{name}/../{target}") for target in re.findall(r'from "(\.[^"]+)"', text)}
        found |= set(re.findall(r'loadStyle\("(?!codemirror/)([^"]+)"', text))
    return found if found == names else with_imports(found)


def test_every_file_is_in_the_table():
    assert embed_console.TABLE.read_text() == embed_console.table(), "Run scripts/embed_console.py."


def test_every_file_is_served_and_each_page_is_within_its_budget(server):
    """docs/design/operations.md#the-web-console explains the budgets."""
    sizes = {}
    for name, source in embed_console.served_files().items():
        path = DOCUMENTS.get(name, f"/console/assets/{name}")
        plain, compressed = server.get(path), server.get(path, headers={"Accept-Encoding": "br, GZIP;q=0.5"})
        assert plain.body == gzip.decompress(compressed.body) == source.read_bytes(), name
        assert compressed.headers["content-encoding"] == "gzip" and "content-encoding" not in plain.headers
        assert plain.headers["content-type"].split(";")[0] == TYPES[name.rpartition(".")[2]]
        assert plain.headers["x-content-type-options"] == "nosniff"
        sizes[name] = len(compressed.body)
    assert sum(size for name, size in sizes.items() if name.startswith("codemirror/")) < 125_000
    frame = {"index.html", "core/main.js", *(name for name in sizes if name.startswith("style/"))}
    for page in ["streams/stream-page.js", *(name for name in sizes if name.startswith("pages/"))]:
        assert sum(sizes[name] for name in with_imports(frame | {page})) < 125_000, page


@pytest.mark.parametrize("path", ["/", "/console", "/console/streams", "/console/streams/orders"])
def test_every_page_is_the_same_document(server, path):
    response = server.get(path)
    assert (response.status, response.body) == (200, (embed_console.CONSOLE / "index.html").read_bytes())


def test_an_unchanged_file_is_not_sent_again(server):
    path = "/console/assets/core/main.js"
    first = server.get(path)
    assert (first.headers["cache-control"], first.headers["vary"]) == ("no-cache", "Accept-Encoding")
    again = server.get(path, headers={"If-None-Match": f'"other", {first.headers["etag"]}'})
    assert (again.status, again.body, again.headers["etag"]) == (304, b"", first.headers["etag"])
    assert server.get("/console/assets/core/api.js", headers={"If-None-Match": first.headers["etag"]}).status == 200
    assert server.get(path, headers={"Accept-Encoding": "gzip; q=0.0"}).body == first.body


def test_only_static_files_ignore_the_origin(server):
    """Browsers send Origin when they load a module, and behind a proxy it differs from Host."""
    headers = {"Origin": "https://streams.example.org"}
    module = server.get("/console/assets/core/main.js", headers=headers)
    assert module.status == 200 and "access-control-allow-origin" not in module.headers
    assert server.get("/v1/whoami", headers=headers).json["code"] == "foreign_origin"
    assert server.get("/console/assets/core/main.js", headers={"Host": "example.org"}).json["code"] == "foreign_host"


@pytest.mark.parametrize("path", [
    "/console/missing", "/console/missing/name", "/console/assets/core/missing.js", "/console/assets/../index.html"])
def test_unknown_pages_and_files_are_not_found(server, path):
    response = server.get(path)
    assert (response.status, response.json["code"]) == (404, "not_found")


def test_every_import_names_an_existing_file():
    for path in embed_console.CONSOLE.glob("*/*.js"):
        for target in re.findall(r'(?:from |import\()"(\.[^"]+)"', path.read_text()):
            assert (path.parent / target).is_file(), (path.name, target)


def test_the_policy_blocks_markup_inline_scripts_and_other_origins(console, server):
    policy = server.get("/console").headers["content-security-policy"]
    allowed = dict(part.strip().split(" ", 1) for part in policy.split(";"))
    assert set(allowed.values()) == {"'none'", "'self'", "'script'"}
    assert allowed["default-src"] == allowed["frame-ancestors"] == allowed["base-uri"] == "'none'"
    page = console.open(server)
    console.see("Problems")
    assert console.errors == []
    blocked = page.evaluate("""async url => {
      const attempts = [
        () => { document.createElement("div").innerHTML = "<b>"; },
        () => { document.createElement("script").textContent = "1"; },
        () => fetch(url, {mode: "no-cors"})];
      return (await Promise.allSettled(attempts.map(async attempt => attempt()))).map(result => result.status);
    }""", f"http://localhost:{server.port}/livez")
    assert blocked == ["rejected"] * 3
    assert any("Content Security Policy" in error for error in console.errors), "the harness notices violations"
    console.errors.clear()
