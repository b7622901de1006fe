"""Simulated Alibaba and Huawei providers, which speak version 5 of Terraform's plugin protocol and reach no cloud.

They check argument names and types against terraform_providers.yaml, force replacements as the real providers do, and
keep resources in memory. Terraform itself therefore decides what is destroyed, and in which order.
"""

from __future__ import annotations

import concurrent.futures
import contextlib
import json
import os
import re
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import msgpack
import yaml

SCHEMAS: dict[str, dict[str, dict[str, Any]]] = yaml.safe_load(Path(__file__).with_suffix(".yaml").read_text())
MARKS = "!=^"
LIST_OF_BLOCKS = 2
UNKNOWN = msgpack.ExtType(0, b"\0")
ATTACHMENTS = ("alicloud_ecs_disk_attachment", "huaweicloud_compute_volume_attach")

Message = dict[int, bytes]
Resource = dict[str, Any]


def varint(value: int) -> bytes:
    return bytes([value & 127 | 128]) + varint(value >> 7) if value > 127 else bytes([value])


def field(number: int, value: int | str | bytes) -> bytes:
    """Encodes one field of a Protocol Buffers message."""
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    data = value.encode() if isinstance(value, str) else value
    return varint(number << 3 | 2) + varint(len(data)) + data


def decode(data: bytes) -> Message:
    """Returns the length-delimited fields of a Protocol Buffers message by number, and skips its integers."""
    remaining = iter(data)

    def integer(first: int) -> int:
        return first & 127 | integer(next(remaining)) << 7 if first > 127 else first

    fields = {}
    for byte in remaining:
        key, size = integer(byte), integer(next(remaining))
        if key & 7 == 2:
            fields[key >> 3] = bytes(next(remaining) for _ in range(size))
    return fields


def unpack(dynamic_value: bytes) -> Any:
    return msgpack.unpackb(decode(dynamic_value)[1])


def pack(value: Any) -> bytes:
    return field(1, msgpack.packb(value))


def terraform_type(declared: Any) -> Any:
    if isinstance(declared, list):
        return ["list", terraform_type(declared[0])]
    if isinstance(declared, dict):
        return ["object", {name: terraform_type(value) for name, value in declared.items()}]
    return [declared, "string"] if declared in ("list", "map") else declared


def block(members: dict[str, Any]) -> bytes:
    message = b""
    for key, value in members.items():
        name, required = key.rstrip(MARKS), "!" in key
        if isinstance(value, dict):
            nested = field(1, name) + field(2, block(value)) + field(3, LIST_OF_BLOCKS) + field(4, int(required))
            message += field(3, nested)
        else:
            mode = field(6 if "=" in key else 4 if required else 5, 1)
            message += field(2, field(1, name) + field(2, json.dumps(terraform_type(value))) + mode)
    return message


class Cloud:
    """The resources that exist. Machines run until a test stops them."""

    def __init__(self) -> None:
        self.resources: dict[str, Resource] = {}
        self.stopped: set[str] = set()
        self.key_aliases = ["other", "evs/default"]
        self.detached_while_running: list[str] = []
        """The machines from which a mounted disk was detached."""
        self.environment: dict[str, str] = {}
        """The environment variables that make Terraform use these providers."""

    def delete(self, resource_type: str, resource: Resource) -> None:
        # Both real providers call the detach API without checking the status of the machine.
        if resource_type in ATTACHMENTS and resource["instance_id"] not in self.stopped:
            self.detached_while_running.append(resource["instance_id"])
        del self.resources[resource["id"]]

    def query(self, data_source: str, arguments: Resource) -> Resource:
        resources = list(self.resources.values())
        match data_source:
            case "alicloud_images":
                return {"images": [{"id": "debian"}]}
            case "huaweicloud_dns_nameservers":
                return {"nameservers": [{"ns_records": [{"address": "192.0.2.1"}]}]}
            case "huaweicloud_kms_keys":
                return {"keys": [{"id": f"id-of-{alias}", "key_alias": alias} for alias in self.key_aliases]}
            case "alicloud_instances":
                return {"instances": [
                    {"name": machine["instance_name"], "private_ip": machine["private_ip"],
                     "status": "Stopped" if machine["id"] in self.stopped else "Running"}
                    for machine in resources if re.search(arguments["name_regex"], machine.get("instance_name", ""))]}
            case "huaweicloud_compute_instances":
                return {"instances": [
                    {"name": machine["name"], "status": "SHUTOFF" if machine["id"] in self.stopped else "ACTIVE"}
                    for machine in resources
                    if "flavor_id" in machine and arguments["name"] in machine["name"]
                    and machine["network"][0]["fixed_ip_v4"] == arguments["fixed_ip_v4"]]}
        return {}


class Provider(grpc.GenericRpcHandler):
    def __init__(self, cloud: Cloud, types: dict[str, dict[str, Any]]) -> None:
        self.cloud = cloud
        self.types = {name: {**members, "id=": "string"} for name, members in types.items()}

    def service(self, call: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler | None:
        if not call.method.startswith("/tfplugin5."):
            return None  # The optional streaming calls would each hold a thread until Terraform exits.
        handler = {
            "GetSchema": self.schema,
            "UpgradeResourceState": lambda request: field(1, field(2, decode(request[3])[1])),
            "ReadResource": lambda request: field(1, request[2]),
            "PlanResourceChange": self.plan,
            "ApplyResourceChange": self.apply,
            "ReadDataSource": self.read_data_source,
        }.get(call.method.rpartition("/")[2], lambda _: b"")  # An empty response means success.
        return grpc.unary_unary_rpc_method_handler(lambda request, _: handler(decode(request)))

    def marked(self, request: Message, mark: str) -> list[str]:
        return [key.rstrip(MARKS) for key in self.types[request[1].decode()] if mark in key]

    def schema(self, _: Message) -> bytes:
        response = field(1, field(2, block({})))
        for name, members in self.types.items():
            entry = field(1, name.removeprefix("data.")) + field(2, field(2, block(members)))
            response += field(3 if name.startswith("data.") else 2, entry)
        return response

    def plan(self, request: Message) -> bytes:
        prior, proposed = unpack(request[2]), unpack(request[3])
        if prior is None:
            return field(1, pack(proposed | dict.fromkeys(self.marked(request, "="), UNKNOWN)))
        forcing = [name for name in self.marked(request, "^") if prior[name] != proposed[name]]
        return field(1, request[3]) + b"".join(field(2, field(1, field(1, name))) for name in forcing)

    def apply(self, request: Message) -> bytes:
        prior, planned = unpack(request[2]), unpack(request[3])
        if planned is None:
            self.cloud.delete(request[1].decode(), prior)
        else:
            if prior is None:
                planned |= {name: uuid.uuid4().hex for name in self.marked(request, "=")}
            self.cloud.resources[planned["id"]] = planned
        return field(1, pack(planned))

    def read_data_source(self, request: Message) -> bytes:
        arguments = unpack(request[2])
        return field(1, pack(arguments | {"id": "found"} | self.cloud.query(request[1].decode(), arguments)))


@contextlib.contextmanager
def running() -> Iterator[Cloud]:
    cloud, addresses = Cloud(), {}
    with contextlib.ExitStack() as stack:
        for source, types in SCHEMAS.items():
            server = grpc.server(stack.enter_context(concurrent.futures.ThreadPoolExecutor(4)))
            server.add_generic_rpc_handlers((Provider(cloud, types),))
            port = server.add_insecure_port("127.0.0.1:0")
            server.start()
            stack.callback(server.stop, None)
            addresses[source] = {
                "Protocol": "grpc", "ProtocolVersion": 5, "Pid": os.getpid(), "Test": True,
                "Addr": {"Network": "tcp", "String": f"127.0.0.1:{port}"}}
        cloud.environment["TF_REATTACH_PROVIDERS"] = json.dumps(addresses)
        yield cloud
