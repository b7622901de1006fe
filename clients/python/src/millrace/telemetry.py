"""OpenTelemetry spans. OpenTelemetry is imported only if a client is created with `tracing=True`."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Mapping
    from contextlib import AbstractContextManager


class Tracing:
    """Creates spans that follow OpenTelemetry's semantic conventions for messaging."""

    def __init__(self) -> None:
        try:
            from opentelemetry import propagate, trace
        except ImportError as error:
            raise ImportError("tracing=True requires OpenTelemetry: pip install 'millrace[opentelemetry]'") from error
        self._propagate, self._trace = propagate, trace
        self._tracer = trace.get_tracer("millrace")

    def span(
        self, operation: str, destination: str, count: int = 1, headers: Mapping[str, str] | None = None
    ) -> AbstractContextManager[Any]:
        """Starts a `send` or `process` span. A message's `headers` provide the parent trace context."""
        kind = self._trace.SpanKind.PRODUCER if operation == "send" else self._trace.SpanKind.CONSUMER
        context = self._propagate.extract(dict(headers)) if headers else None
        found: AbstractContextManager[Any] = self._tracer.start_as_current_span(
            f"{operation} {destination}", context=context, kind=kind, attributes={
                "messaging.system": "millrace", "messaging.operation.name": operation,
                "messaging.destination.name": destination, "messaging.batch.message_count": count})
        return found

    def carry(self, headers: Mapping[str, str] | None) -> Mapping[str, str]:
        """Returns the record's headers with the current trace context added, unless they already contain one."""
        carried: dict[str, str] = {}
        self._propagate.inject(carried)
        return {**carried, **(headers or {})}


def span(
    tracing: Tracing | None, operation: str, destination: str, count: int = 1,
    headers: Mapping[str, str] | None = None,
) -> AbstractContextManager[Any]:
    return tracing.span(operation, destination, count, headers) if tracing else contextlib.nullcontext()
