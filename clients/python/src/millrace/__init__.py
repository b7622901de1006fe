"""The Python client for Millrace, a database for durable event streams over HTTP.

    import millrace

    with millrace.Client("http://localhost:8420") as client:
        client.create_stream("orders")
        client.append("orders", {"item": "teapot"}, key="ada")

`AsyncClient` provides the same methods for asyncio.
"""

from .blocking import Client
from .client import AsyncClient
from .consumer import Consumer, Message, Settling
from .errors import (
    BadRequest,
    Closed,
    Conflict,
    DecodeError,
    FilterMismatch,
    Forbidden,
    IncompleteResult,
    MillraceError,
    NotFound,
    Problem,
    RateLimited,
    RecordsLost,
    ServerError,
    StaleProducer,
    StreamClosed,
    StreamReplaced,
    TokenError,
    Trimmed,
    Unauthenticated,
    Unreachable,
)
from .multistream import StreamEvent
from .producer import Delivery, Producer
from .reader import Reader, SkippedRecord
from .records import Appended, New, Range, Record
from .sql import SQLResult, SQLRows
from .views import Row, ViewEvent
from .webhooks import Webhook, WebhookVerificationError, verify_webhook

__version__ = "2.0.0"
__all__ = [
    "Appended", "AsyncClient", "BadRequest", "Client", "Closed", "Conflict", "Consumer", "DecodeError", "Delivery",
    "FilterMismatch", "Forbidden", "IncompleteResult", "Message", "MillraceError", "New", "NotFound", "Problem",
    "Producer", "Range", "RateLimited", "Reader", "Record", "RecordsLost", "Row", "SQLResult", "SQLRows", "ServerError",
    "Settling", "SkippedRecord", "StaleProducer", "StreamClosed", "StreamEvent", "StreamReplaced", "TokenError",
    "Trimmed", "Unauthenticated", "Unreachable", "ViewEvent", "Webhook", "WebhookVerificationError", "verify_webhook",
]
