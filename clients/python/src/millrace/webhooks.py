"""Verifies the signatures of Millrace's webhook requests. Works with any web framework."""

from __future__ import annotations

import base64
import hmac
import json
import time
import urllib.parse
from typing import TYPE_CHECKING, Any, NamedTuple

from .errors import MillraceError

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence


class WebhookVerificationError(MillraceError):
    """The request's signature or timestamp is invalid. Respond with 401."""

    code = "not_genuine"


class Webhook(NamedTuple):
    """A webhook delivery whose signature has been verified."""

    id: str
    """The delivery ID, which stays the same across retries. Store recent IDs to deduplicate deliveries."""
    body: bytes
    delivery: int
    subscription: str
    stream: str | None
    shard: int | None
    offset: int | None
    key: str | None

    def json(self) -> Any:
        return json.loads(self.body)


def verify_webhook(
    secret: str | Sequence[str], headers: Mapping[str, str], body: bytes | str, *, tolerance: float = 300,
) -> Webhook:
    """Verifies a webhook request and returns the delivery.

    Args:
        secret: The subscription's signing secret, or several secrets during a rotation.
        headers: The request headers. Their names are case-insensitive.
        body: The raw request body, exactly as it was received.
        tolerance: The maximum difference, in seconds, between the request's timestamp and the local clock.

    Raises:
        WebhookVerificationError: No signature matches a secret, or the timestamp is missing or out of tolerance.
    """
    found = {str(name).lower(): str(value) for name, value in headers.items()}
    content = body.encode() if isinstance(body, str) else bytes(body)
    one, sent = found.get("webhook-id", ""), found.get("webhook-timestamp", "")
    if not sent.isdecimal() or abs(time.time() - int(sent)) > tolerance:
        raise WebhookVerificationError(
            f"the webhook-timestamp header is missing, invalid, or more than {tolerance} s from the local clock")
    given = found.get("webhook-signature", "").encode().split()
    signed = f"{one}.{sent}.".encode() + content
    secrets = [secret] if isinstance(secret, str) else secret
    is_genuine = False
    for text in secrets:
        key = base64.b64decode(text.strip()[len("whsec_"):] if text.strip().startswith("whsec_") else text.strip())
        wanted = b"v1," + base64.b64encode(hmac.new(key, signed, "sha256").digest())
        for signature in given:
            is_genuine |= hmac.compare_digest(wanted, signature)
    if not is_genuine:
        raise WebhookVerificationError(
            "the webhook signature does not match; check that the secret belongs to this subscription and that the "
            "body is the raw request body")
    key_sent, shard, offset = found.get("millrace-key"), found.get("millrace-shard"), found.get("millrace-offset")
    return Webhook(
        one, content, int(found.get("millrace-delivery", 1)), found.get("millrace-subscription", ""),
        found.get("millrace-stream"), int(shard) if shard else None, int(offset) if offset else None,
        urllib.parse.unquote(key_sent) if key_sent is not None else None)
