"""Checks the problem documents of error responses."""


def problem(answer, status, code):
    assert answer.status == status, answer
    assert answer.headers["content-type"] == "application/problem+json"
    document = answer.json
    assert document["status"] == status and document["code"] == code, document
    assert {"type", "title", "detail", "retryable", "applied", "request_id"} <= document.keys()
    assert answer.headers["request-id"] == document["request_id"]
    return document
