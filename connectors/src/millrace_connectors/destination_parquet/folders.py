"""Folders on disk and in buckets, in which a file appears either complete or not at all."""
from __future__ import annotations

import fcntl
import os
import pathlib
import urllib.parse
from typing import Any

import pyarrow  # type: ignore[import-untyped]
import pyarrow.fs  # type: ignore[import-untyped]

from ..destination import Stream
from ..protocol import ConfigError, TransientError

BUCKET_SCHEME = "s3://"
REQUEST_SECONDS_MAX = 60


class Folder:
    """A prefix in a bucket. All methods raise OSError if they fail."""

    def __init__(self, filesystem: Any, path: str) -> None:
        self._filesystem = filesystem
        self.path = path

    def lock(self) -> None:
        """Excludes other writers until the process exits. A bucket has no locks."""

    def names(self) -> list[str]:
        selector = pyarrow.fs.FileSelector(self.path, allow_not_found=True)
        return [entry.base_name for entry in self._filesystem.get_file_info(selector)]

    def open(self, name: str) -> Any:
        return self._filesystem.open_input_file(f"{self.path}/{name}")

    def write(self, name: str, content: bytes) -> None:
        """Returns once the file is durable."""
        with self._filesystem.open_output_stream(f"{self.path}/{name}") as file:
            file.write(content)

    def delete(self, name: str) -> None:
        self._filesystem.delete_file(f"{self.path}/{name}")


class LocalFolder(Folder):
    def __init__(self, path: pathlib.Path) -> None:
        super().__init__(pyarrow.fs.LocalFileSystem(), str(path))
        for missing in reversed([folder for folder in (path, *path.parents) if not folder.exists()]):
            missing.mkdir(exist_ok=True)
            parent = os.open(missing.parent, os.O_RDONLY)
            os.fsync(parent)
            os.close(parent)
        self._descriptor = os.open(path, os.O_RDONLY)

    def lock(self) -> None:
        try:
            fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise TransientError(f"another connector is writing to {self.path}. "
                                 "Give each connector its own 'path' or 'name'.") from None
        for temporary in pathlib.Path(self.path).glob(".part-*.tmp"):
            temporary.unlink()

    def write(self, name: str, content: bytes) -> None:
        temporary = pathlib.Path(self.path, f".{name}.tmp")
        with temporary.open("wb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        temporary.rename(temporary.with_name(name))
        os.fsync(self._descriptor)

    def delete(self, name: str) -> None:
        super().delete(name)
        os.fsync(self._descriptor)


def folder_name(stream: Stream) -> str:
    """Returns a path that stays below the configured one, and that differs for different streams."""
    names = [stream.namespace, stream.name] if stream.namespace else [stream.name]
    escaped = [urllib.parse.quote(name, safe="") for name in names]
    return "/".join(name if name.strip(".") else name.replace(".", "%2E") or "%" for name in escaped)


def open_folder(config: dict[str, Any], subfolder: str = "") -> Folder:
    path = config["path"]
    if os.path.isabs(path):
        return LocalFolder(pathlib.Path(path, subfolder))
    if not path.startswith(BUCKET_SCHEME):
        raise ConfigError(f"'path' must be an absolute path or start with {BUCKET_SCHEME}, but is '{path}'")
    if not (config.get("access_key_id") and config.get("secret_access_key")):
        raise ConfigError("a bucket requires 'access_key_id' and 'secret_access_key'")
    # The AWS SDK would otherwise query the instance metadata service, although it has a region and keys.
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    filesystem = pyarrow.fs.S3FileSystem(
        access_key=config["access_key_id"], secret_key=config["secret_access_key"], region=config["region"],
        endpoint_override=config.get("endpoint") or None, request_timeout=REQUEST_SECONDS_MAX, background_writes=False)
    return Folder(filesystem, f"{path.removeprefix(BUCKET_SCHEME).rstrip('/')}/{subfolder}".rstrip("/"))
