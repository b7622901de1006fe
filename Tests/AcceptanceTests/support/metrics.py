"""Reads /metrics with the Prometheus parser."""

from prometheus_client.parser import text_string_to_metric_families


def families(server):
    answer = server.get("/metrics")
    assert answer.status == 200
    assert answer.headers["content-type"].startswith("text/plain; version=0.0.4")
    text = answer.body.decode()
    found = list(text_string_to_metric_families(text))
    assert len({family.name for family in found}) == len(found), "a family is written twice"
    for family in found:
        assert family.documentation and family.type in ("counter", "gauge", "histogram"), family
    return {family.name: family for family in found}


def value(found, name, suffix="", **labels):
    for sample in found[name].samples:
        if sample.name == name + suffix and sample.labels == labels:
            return sample.value
    return 0
