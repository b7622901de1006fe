"""A test server that checks at every start that the store of an earlier release has been migrated."""

from typing import Any, Self
from urllib.parse import urlsplit

from support.polling import until
from support.stored_catalog import FORMAT, MIGRATED, VERSION, DirectoryCatalog, assert_migrated
from support.stored_nats import NatsStore
from support.token_server import TokenServer

CURRENT_FORMAT = {"version": FORMAT, "latest": FORMAT, "waiting_for": []}


class MigratingServer(TokenServer):
    """A single server, or a node if its arguments include `--store`."""

    def start(self, *arguments: Any, **options: Any) -> Self:
        super().start(*arguments, **options)
        if "--store" in self.arguments:
            url = urlsplit(self.arguments[self.arguments.index("--store") + 1])
            nats = NatsStore(url.port, url.path.removeprefix("/"))
            # A node migrates after it has started to serve.
            until(lambda: nats.entries("counters").get(VERSION) == MIGRATED, self.log_text, interval=0.1)
            until(lambda: self.get("/v1/cluster").json["format"], accept=lambda found: found == CURRENT_FORMAT)
            assert_migrated(nats.entries())
        else:
            assert self.get("/v1/cluster").json["format"] == CURRENT_FORMAT
            assert_migrated(DirectoryCatalog(self.directory / "data").entries())
        return self
