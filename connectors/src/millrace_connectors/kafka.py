"""What the Kafka connectors share: the connection, and the JSON form of a message."""
from __future__ import annotations

import base64
import contextlib
from collections.abc import Iterator
from typing import Any

from confluent_kafka import KafkaError, KafkaException

from .protocol import ConfigError, ConnectorError, TransientError

REQUEST_SECONDS_MAX = 20
SETTINGS = {
    "bootstrap_servers": "bootstrap.servers", "security_protocol": "security.protocol",
    "ca_certificate": "ssl.ca.pem", "client_certificate": "ssl.certificate.pem", "client_key": "ssl.key.pem"}
"""Other settings of librdkafka are not offered, because some of them load libraries or run commands."""
SASL_SETTINGS = {"sasl_mechanism": "sasl.mechanism", "username": "sasl.username", "password": "sasl.password"}
PERMANENT_ERRORS = {
    KafkaError._INVALID_ARG, KafkaError._AUTHENTICATION, KafkaError.TOPIC_AUTHORIZATION_FAILED,
    KafkaError.CLUSTER_AUTHORIZATION_FAILED, KafkaError.TOPIC_EXCEPTION, KafkaError.MSG_SIZE_TOO_LARGE,
    KafkaError.INVALID_RECORD, KafkaError.INVALID_TIMESTAMP}


def client_settings(config: dict[str, Any]) -> dict[str, Any]:
    protocol = config["security_protocol"]
    if not protocol.startswith("sasl") and (config.get("username") or config.get("password")):
        raise ConfigError(f"'username' and 'password' are not used with the security_protocol {protocol}. "
                          "Set it to sasl_ssl or sasl_plaintext.")
    if not protocol.endswith("ssl") and (config.get("ca_certificate") or config.get("client_certificate")):
        raise ConfigError(f"certificates are not used with the security_protocol {protocol}. "
                          "Set it to ssl or sasl_ssl.")
    names = {**SETTINGS, **(SASL_SETTINGS if protocol.startswith("sasl") else {})}
    return {"client.id": "millrace", "log_level": 4, "enable.metrics.push": False,
            **{setting: config[name] for name, setting in names.items() if config.get(name)}}


def explain(error: KafkaError, subject: str) -> ConnectorError:
    if error.code() == KafkaError._TRANSPORT:  # a failed login or TLS handshake also ends in this error
        return TransientError(f"{subject}: {error.str()}. Check the address, 'security_protocol' and the credentials.")
    return (ConfigError if error.code() in PERMANENT_ERRORS else TransientError)(f"{subject}: {error.str()}")


@contextlib.contextmanager
def explained(config: dict[str, Any]) -> Iterator[None]:
    try:
        yield
    except KafkaException as error:
        raise explain(error.args[0], f"Kafka at {config['bootstrap_servers']}") from error


def partitions_of(client: Any, topic: str) -> list[int]:
    metadata = client.list_topics(topic, timeout=REQUEST_SECONDS_MAX).topics[topic]
    if metadata.error:
        raise explain(metadata.error, f"topic '{topic}'")
    return sorted(metadata.partitions)


def text_of(content: bytes | None) -> tuple[str | None, str | None]:
    """Returns a key or a value as a string, and its encoding."""
    if content is None:
        return None, None
    try:
        return content.decode(), "text"
    except UnicodeDecodeError:
        return base64.b64encode(content).decode(), "base64"
