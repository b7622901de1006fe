"""Helpers for the tests of statistics, problems and history."""


from support.api_description import STRICT
from support.polling import until
from support.strict_openapi import resolve


def conforming(document, path, method="get"):
    """Returns `document` after checking it against the operation's 200 response in openapi.yaml."""
    import jsonschema

    response = STRICT["paths"][path][method]["responses"]["200"]
    if "$ref" in response:
        response = resolve(STRICT, response["$ref"])
    schema = response["content"]["application/json"]["schema"]
    jsonschema.Draft202012Validator({**schema, "components": STRICT["components"]}).validate(document)
    return document


def kinds(listing):
    """Returns the problems as (kind, resource name). Omits the disk, which other programs may be filling."""
    return {(item["kind"], item["resource"]["name"]) for item in listing["items"] if item["kind"] != "disk_filling"}


def problems(server):
    answer = server.get("/v1/problems")
    assert answer.status == 200, answer
    return conforming(answer.json, "/v1/problems")


def wait_for_kinds(fetch, expected):
    """Waits until the listing that `fetch` returns has exactly the `expected` problems, and returns them by kind."""
    listing = until(fetch, expected, accept=lambda listing: kinds(listing) == expected, interval=0.1)
    return {item["kind"]: item for item in listing["items"]}


def total(history, field):
    """Returns the number of events that the rates in `field` add up to."""
    assert history["interval"] == "10s"
    return round(10 * sum(point[field] for point in history["points"]))
