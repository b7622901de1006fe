"""Clients that programs of others make from openapi.yaml: what they append is there, and they read it."""

import importlib
import os
import re
import subprocess
import sys

import pytest

from support.node import node
from support.server import ROOT

GENERATOR = ROOT / ".connectors/openapi-generator/bin"


@pytest.fixture
def generated(tmp_path, monkeypatch):
    """Makes a client by a command; what it gives imports the client's modules."""

    def make(name, command, **environment):
        done = subprocess.run(
            [*map(str, command)], cwd=tmp_path, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
            env={**os.environ, **environment})
        assert done.returncode == 0, done.stdout[-4000:]
        # openapi-python-client only warns when it drops a schema, and with it every response that has this schema.
        assert not re.findall(r"Unable to (?:process|parse) schema.*|Could not find reference.*", done.stdout)
        monkeypatch.syspath_prepend(tmp_path)
        return lambda module: importlib.import_module(f"{name}.{module}")

    return make


def test_openapi_python_client_appends_and_reads(server, stream, generated, tmp_path):
    (tmp_path / "settings.json").write_text('{"post_hooks": []}')
    module = generated("plain_client", [
        sys.executable, "-m", "openapi_python_client", "generate", "--path", ROOT / "openapi.yaml",
        "--config", "settings.json", "--meta", "none", "--output-path", "plain_client"])
    models, types = module("models"), module("types")
    append, read = module("api.records.append_to_stream"), module("api.records.read_stream")
    client = module("client").Client(base_url=server.url)

    value = {"item": "teapot", "count": 2}
    batch = [models.NewRecord(value=[1, None], key="ada"), models.NewRecord(value_base64="AP8=")]
    event = {"specversion": "1.0", "id": "a1", "source": "/shop", "type": "order.paid"}
    for number, body in enumerate([
            models.AppendToStreamJsonBody.from_dict(value), models.Envelope(records=batch),
            models.CloudEvent.from_dict(event), types.File(payload=b"\0\xff")]):
        answer = append.sync(stream, client=client, body=body, idempotency_key=f"request-{number}")
        assert isinstance(answer, models.Appended), answer
    page = read.sync(stream, client=client)
    assert [record.value or None for record in page.records] == [value, [1, None], None, event, None]
    assert [record.value_base64 or None for record in page.records] == [None, None, "AP8=", None, "AP8="]
    assert page.records[1].key == "ada"
    assert read.sync(stream, client=client, cursor=page.cursor).records == []
    refused = append.sync("is-not-there", client=client, body=models.Envelope(records=batch))
    assert refused.code == models.ProblemCode.STREAM_NOT_FOUND

    name = f"{stream}-generated"
    assert module("api.streams.ensure_stream").sync(name, client=client).name == name
    assert module("api.streams.get_stream").sync(name, client=client).name == name
    listed = module("api.streams.list_streams").sync(client=client, prefix=name)
    assert [item.name for item in listed.items] == [name]

    # A later release can send fields and values that this client does not know.
    later = models.Problem.from_dict({**refused.to_dict(), "code": "added", "added": 1})
    assert (later.code, later["added"]) == ("added", 1)
    assert models.TokenResource.from_dict({"type": "added", "name": "a"}).type_ == "added"


@pytest.mark.long
def test_openapi_generator_appends_and_reads(server, stream, generated):
    module = generated("typed_client", [
        GENERATOR / "openapi-generator-cli", "generate", "--input-spec", ROOT / "openapi.yaml",
        "--generator-name", "python", "--package-name", "typed_client", "--output", "."])
    client = module("api_client").ApiClient(module("configuration").Configuration(host=server.url))
    records = module("api.records_api").RecordsApi(client)

    value = {"item": "teapot", "count": 2}
    assert records.append_to_stream(stream, value).appended == 1
    assert records.append_to_stream(stream, [3, "four"], split=True, idempotency_key="one").appended == 2
    envelope = module("models.envelope").Envelope.from_dict({"records": [{"value": 5, "key": "ada"}]})
    assert records.append_to_stream(
        stream, envelope.to_dict(), _content_type="application/vnd.millrace.records+json").appended == 1
    page = records.read_stream(stream)
    assert [record.value for record in page.records] == [value, 3, "four", 5]
    assert page.records[3].key == "ada"
    assert records.read_stream(stream, cursor=page.cursor).records == []
    with pytest.raises(module("exceptions").NotFoundException, match="stream_not_found"):
        records.append_to_stream("is-not-there", value)

    # A later release can send fields and values that this client does not know.
    problem = {**server.get("/v1/streams/is-not-there").json, "code": "added", "added": 1}
    assert module("models.problem").Problem.from_dict(problem).code.actual_instance == "added"


@pytest.mark.long
@pytest.mark.tools("tsc")
def test_a_generated_typescript_client_sends_sql_parameters(server, generated, tmp_path):
    generated("typescript", [
        GENERATOR / "openapi-generator-cli", "generate", "--input-spec", ROOT / "openapi.yaml",
        "--generator-name", "typescript-fetch", "--output", "."])
    discards = "any { if (value == null) { return value; } return {}; }"
    assert not [path.name for path in tmp_path.glob("models/*.ts") if discards in " ".join(path.read_text().split())]
    (tmp_path / "main.ts").write_text(f"""
        import {{ SqlApi }} from "./apis/SqlApi";
        import {{ Configuration }} from "./runtime";
        const api = new SqlApi(new Configuration({{ basePath: "{server.url}" }}));
        Promise.all([{{ sql: "SELECT :n", params: {{ n: 1 }} }}, {{ sql: "SELECT ?", params: ["two"] }}].map(
          async runSQLRequest => (await api.runSQL({{ runSQLRequest }})).rows
        )).then(results => console.log(JSON.stringify(results)));""")
    subprocess.run(["tsc", "--target", "es2022", "--module", "commonjs", "--skipLibCheck", "main.ts"],
                   cwd=tmp_path, check=True)
    assert subprocess.check_output([node(), "main.js"], cwd=tmp_path, text=True) == '[[[1]],[["two"]]]\n'
