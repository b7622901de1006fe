"""The clients that the recommended generators produce from openapi.yaml work with every kind of resource."""

import importlib
import inspect
import io
import json
import os
import pathlib
import re
import subprocess
import sys
import tarfile
import typing

import pytest

from resource_tour import OPERATIONS, STEPS, TOKEN, Outcome, check, tour_server
from support.node import node
from support.server import PATIENCE, ROOT

GENERATOR = ROOT / ".connectors/openapi-generator/bin"
APPEND = r"/v1/streams/\{stream\}(/shards/\{shard\})?/records"
EXPECTED_WARNINGS = [
    # openapi-python-client sends only JSON and octet streams. The guide lists these limits.
    rf"PUT {APPEND} .* Unsupported content type application/x-ndjson Unsupported content type text/plain$",
    rf"POST {APPEND} within records. Unsupported content type application/x-ndjson$",
    rf"POST {APPEND} within records. type array must have items or prefixItems defined$",
    r"(PUT|POST) /v1/stream/\{stream\} within durable_streams. Unsupported content type \*/\*$",
    r"POST /v1/sql within sql. Unsupported content type text/plain$",
    # openapi-generator logs these for valid schemas that allow any value, and for names that it replaces.
    r"OpenAPI 3.1 support is still in beta",
    r"Failed to get the schema name: null$",
    r"Codegen property is null .* Default to typing.Any.$",
    r"Failed to lookup model in createImportMapOfSet object$",
    r"Failed to look up object from the imports",
    r"- (From|File|Record) \(.*\) cannot be used as (a )?model name",
    r"ExampleGenerator - Circular reference detected in allOf for \$ref: DurationOrZero",
]


def warnings(output):
    """Returns each warning and error in a generator's output as one line."""
    paragraphs = re.findall(r"^(?:WARNING|ERROR)\b.*\n\n(?:.+\n)*|^Unable to .*", output, re.M)
    return [" ".join(text.split()) for text in paragraphs] + re.findall(r"^\[main\] (?:WARN|ERROR) .*", output, re.M)


def snake_case(name):
    return re.sub(r"(?<=[a-z])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])", "_", name).lower().replace("-", "_")


def model_of(annotation, body):
    """Converts a JSON body to the first generated model that a parameter accepts, if it accepts one."""
    if hasattr(annotation, "from_dict"):
        return annotation.from_dict(body)
    models = (model_of(option, body) for option in typing.get_args(annotation))
    return next((model for model in models if model is not body), body)


def as_constructed(model):
    """Unsets the fields that openapi-generator's `from_dict` fills with None, which a constructor leaves unset."""
    for name in list(getattr(model, "model_fields_set", ())):
        if as_constructed(getattr(model, name)) is None:
            model.model_fields_set.remove(name)
    for item in model if isinstance(model, list) else ():
        as_constructed(item)
    return model


def assert_is_backup(data):
    with tarfile.open(fileobj=io.BytesIO(data)) as archive:
        assert any(name.endswith("catalog.db") for name in archive.getnames())


@pytest.fixture
def generated(tmp_path, monkeypatch):
    """Runs a generator, and returns a function that imports a module of the client."""

    def make(name, command):
        # A short run is faster without Java's optimizing compiler.
        done = subprocess.run(
            [*map(str, command)], cwd=tmp_path, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
            env={**os.environ, "JAVA_TOOL_OPTIONS": "-XX:TieredStopAtLevel=1"})
        assert done.returncode == 0, done.stdout[-4000:]
        # A generator only warns when it drops a schema, a response or an operation.
        found = warnings(done.stdout)
        assert found, "the format of the warnings has changed"
        assert [text for text in found if not any(re.search(known, text) for known in EXPECTED_WARNINGS)] == []
        monkeypatch.syspath_prepend(tmp_path)
        return lambda module: importlib.import_module(f"{name}.{module}")

    return make


def test_the_tour_creates_every_kind_of_resource():
    visited = {step.operation for step in STEPS}
    assert {name for name in OPERATIONS if name.startswith("ensure")} <= visited
    assert {OPERATIONS[name].tag for name in visited} == {operation.tag for operation in OPERATIONS.values()}


def test_the_client_of_openapi_python_client_works(server, stream, generated, tmp_path):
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

    # A later release can send fields and values that this client does not know.
    later = models.Problem.from_dict({**refused.to_dict(), "code": "added", "added": 1})
    assert (later.code, later["added"]) == ("added", 1)
    assert models.TokenResource.from_dict({"type": "added", "name": "a"}).type_ == "added"

    def endpoint(operation):
        return module(f"api.{snake_case(OPERATIONS[operation].tag)}.{snake_case(operation)}").sync_detailed

    with tour_server() as own:
        requests = []
        client = module("client").AuthenticatedClient(
            own.url, TOKEN, httpx_args={"event_hooks": {"request": [requests.append]}})
        for step in STEPS:
            call = endpoint(step.operation)
            arguments = dict(step.query)
            if step.body is not None:
                arguments["body"] = model_of(typing.get_type_hints(call)["body"], step.body)
            response = call(*step.path, client=client, **arguments)
            parsed = response.parsed.to_dict() if hasattr(response.parsed, "to_dict") else response.parsed
            if isinstance(parsed, types.File):
                parsed = json.load(parsed.payload)
            check(step, Outcome(requests[-1].content, response.status_code, response.content, parsed))
        assert_is_backup(endpoint("takeBackup")(client=client).parsed.payload.read())


@pytest.mark.long
def test_the_python_client_of_openapi_generator_works(server, stream, generated):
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

    with tour_server() as own:
        client = module("api_client").ApiClient(module("configuration").Configuration(own.url, access_token=TOKEN))
        bodies, send = [], client.rest_client.request
        client.rest_client.request = lambda *args, **options: bodies.append(options["body"]) or send(*args, **options)

        def endpoint(operation):
            tag = OPERATIONS[operation].tag
            api = getattr(module(f"api.{snake_case(tag)}_api"), f"{tag.title().replace('-', '')}Api")(client)
            return getattr(api, f"{snake_case(operation)}_with_http_info")

        for step in STEPS:
            call = endpoint(step.operation)
            arguments = dict(step.query)
            if step.body is not None:
                name = snake_case(OPERATIONS[step.operation].body_type or "body")
                annotation = inspect.signature(call).parameters[name].annotation
                arguments[name] = as_constructed(model_of(annotation, step.body))
            response = call(*step.path, **arguments)
            parsed = client.sanitize_for_serialization(response.data)
            check(step, Outcome(json.dumps(bodies[-1]), response.status_code, response.raw_data, parsed))
        assert_is_backup(endpoint("takeBackup")().data)


@pytest.mark.long
@pytest.mark.tools("tsc")
def test_the_typescript_client_of_openapi_generator_works(generated, tmp_path):
    generated("typescript", [
        GENERATOR / "openapi-generator-cli", "generate", "--input-spec", ROOT / "openapi.yaml",
        "--generator-name", "typescript-fetch", "--output", "."])
    discards = "any { if (value == null) { return value; } return {}; }"
    assert not [path.name for path in tmp_path.glob("models/*.ts") if discards in " ".join(path.read_text().split())]
    subprocess.run(["tsc", "--target", "es2022", "--module", "commonjs", "--skipLibCheck", "index.ts"],
                   cwd=tmp_path, check=True)
    steps = [{**step._asdict(), **OPERATIONS[step.operation]._asdict()} for step in STEPS]
    with tour_server() as own:
        output = subprocess.check_output(
            [node(), pathlib.Path(__file__).with_name("resource_tour.js"), own.url, TOKEN], cwd=tmp_path,
            input=json.dumps(steps), text=True, timeout=PATIENCE)
    for step, line in zip(STEPS, output.splitlines(), strict=True):
        check(step, Outcome(**json.loads(line)))
    assert_is_backup((tmp_path / "backup.tar").read_bytes())
