"""Tables, views, inboxes and subscriptions that version 0.4.0 stored still work (stores/README.md).

The inputs of the views are trimmed, so their results can only come from the stored state.
"""

import contextlib
import shutil

import pytest

from support import stored_0_3
from support.polling import until
from support.stored_0_3 import assert_same_values, normalized
from support.stored_features import Proxy, assert_contains, past_environment, unpack
from support.stored_nats import nats_store
from support.stored_server import MigratingServer


class Store(stored_0_3.Store):
    """The checks for the `want.json` of a 0.4.0 archive."""

    def check_state(self, want):
        for view, rows in want["rows"].items():
            items = self.call("GET", f"/v1/views/{view}/rows?page_size=1000&fresh=true")["items"]
            assert_same_values([item["value"] for item in items], rows, view)
            if "keys" in want:
                assert sorted(item["key"] for item in items) == want["keys"][view], view
        for sql, rows in want["statements"].items():
            assert self.call("POST", "/v1/sql?fresh=true", {"sql": sql})["rows"] == rows, sql

    def check_mirror(self):
        """The subscription that started with the rows of `users` brings the consumer's copy up to date."""
        copy = dict(self.want["mirror"])

        def apply_changes():
            path = "/v1/subscriptions/mirror"
            if messages := self.call("POST", f"{path}:pull", {"max_messages": 500, "wait": "1s"})["messages"]:
                copy.update((message["record"]["key"], message["record"]["value"]) for message in messages)
                self.call("POST", f"{path}:ack", {"ack": [message["ack_id"] for message in messages]})
            return normalized(row for row in copy.values() if row is not None)

        expected = normalized(self.want["later"]["rows"]["users"])
        until(apply_changes, f"the rows {expected}", accept=lambda rows: rows == expected)

    def check_and_append(self):
        self.check_state(self.want)
        for stream, records in self.want["streams"].items():
            assert_contains(self.records(stream), records, stream)
        for probe in self.want["probes"]:
            self.check_probe(probe)
        for request in self.want["later"]["requests"]:
            self.call(*request)
        self.check_state(self.want["later"])
        self.check_mirror()

    def check_everything_continues(self):
        self.check_and_append()
        self.server.kill()
        # Without this directory, the state of tables and views is rebuilt from their journals.
        shutil.rmtree(self.data / "sql-state")
        self.server.start()
        self.check_state(self.want["later"])

    def restore_backup(self, *flags):
        shutil.rmtree(self.data, ignore_errors=True)
        self.restore(self.server.directory / "backup.tar", *flags)


@pytest.fixture
def store(request, tmp_path, shims):
    """A store whose server has not been started."""
    folder, want = unpack(request.param, tmp_path)
    # These archives do not record their time, but `want.json` was written last.
    want["made_at"] = (folder / "want.json").stat().st_mtime
    with Proxy() as proxy:
        # A worker gets a tenth of a core that other tests use, and rebuilding `large` takes seconds of CPU time.
        flags = ["--loops", "2", "--sql-timeout", "2m", *proxy.flags]
        server = MigratingServer(folder, flags, environment=past_environment(want, shims), token=None)
        with contextlib.closing(server):
            yield Store(server, proxy, want)


@pytest.mark.parametrize("store", ["82d8e8b9-killed"], indirect=True)
def test_a_data_directory_and_its_backup_continue_after_more_appends(store):
    flags = store.server.arguments
    with store.bucket() as tier:
        store.server.arguments = [*flags, *tier.flags]
        store.server.start()
        store.check_everything_continues()
        store.server.kill()
    with store.bucket() as tier:
        store.restore_backup(*tier.flags)
        store.server.arguments = [*flags, *tier.flags, "--tier-take-over-force"]
        store.server.start()
        store.check_and_append()


@pytest.mark.parametrize("store", ["82d8e8b9-cluster"], indirect=True)
def test_a_cluster_and_its_backup_continue_after_more_appends(store, tmp_path):
    flags = store.server.arguments
    with nats_store(tmp_path / "nats", store.server.directory / "nats") as nats:
        store.server.arguments = [*flags, *nats.node_flags()]
        store.server.start()
        store.check_everything_continues()
        store.server.kill()
    store.restore_backup()
    store.server.arguments = flags
    store.server.start()
    store.check_and_append()
