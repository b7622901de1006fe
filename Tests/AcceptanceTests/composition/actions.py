"""An operator's actions, as the manual describes them. Each is a function that is called while records flow."""

import concurrent.futures
import pathlib
import shutil
from typing import NamedTuple

from support import cold_store

from .checks import check_and_recover, concerns, list_problems, settle
from .churn import Churn
from .client import wait_until
from .consumers import Pull, Sink, Webhook
from .destinations import StreamCopy
from .ledger import Ledger
from .snapshot import Snapshot
from .stores import ClusterStore, ServerStore

TAKE_OVER, FORCE = "--tier-take-over", "--tier-take-over-force"


class Backup(NamedTuple):
    archive: pathlib.Path
    snapshot: Snapshot
    churn: Churn
    ancestors: list["Backup"]


def reports_trim(problem, destinations):
    return problem["kind"] == "records_missed" and any(
        concerns(problem, reader) and reader.reading.log.trimmed - reader.reading.excluded for reader in destinations)


class Operator:
    """Keeps every backup and every replaced store until the end of the run."""

    def __init__(self, graph, rng):
        self.graph, self.rng = graph, rng
        [self.ledger] = graph.existing(Ledger)
        self.backups, self.replaced, self.created = [], [], []
        self.lineage = []
        """The backups of the current store's history. The others contain records that a restore has abandoned."""
        self.has_later_uploads = self.was_moved = False
        self.old_cursors = []
        """For each stream, its cursor and records just before this round's restore."""

    @property
    def store(self):
        return self.graph.deployment

    def new_store(self, store_class):
        store = store_class(self.graph.directory / f"{store_class.kind}{len(self.created) + 1}", self.store.bucket)
        store.admin.secret = self.store.admin.secret
        self.created.append(store)
        return store

    def restore_any_backup(self, store_class):
        """Returns a new store that has not started, and its backup, which may be from an abandoned history."""
        backup, store = self.rng.choice([*self.backups, self.backups[-1]]), self.new_store(store_class)
        self.graph.trace(f"  restore {backup.archive.name} to {store}")
        store.restore(backup.archive)
        return store, backup

    def note_cursors(self):
        for stream in self.graph.streams:
            stream.read()
            self.old_cursors.append((stream, stream.cursor, stream.log))

    def rewind(self, store, backup):
        """Replaces the current store in the model. Hold `traffic_lock` until the new store runs."""
        self.replaced.append(self.store)
        self.lineage, self.has_later_uploads = [*backup.ancestors, backup], True
        backup.snapshot.rewind(self.graph, store)

    def is_expected(self, problem):
        """A destination can report an earlier trim only now, and distrusts its table after a restore.

        A server cannot tell a moved directory from an outdated copy, so it treats a move as a restore.
        """
        if reports_trim(problem, self.graph.existing((Sink, StreamCopy))):
            return True
        return problem["kind"] == "copy_differs" and (bool(self.old_cursors) or self.was_moved)

    def check(self):
        """Repairs only expected problems, because a reset would hide what an action has damaged."""
        if settle(self.graph, self.is_expected):
            check_and_recover(self.graph)
        self.was_moved = False
        check_history(self.graph)
        self.ledger.check_bucket()
        while self.old_cursors:
            stream, cursor, log = self.old_cursors.pop()
            if log.values.keys() - stream.log.values.keys():
                response = stream.tenant.client.call("GET", f"{stream.path}/records?cursor={cursor}", expect=range(500))
                assert response.json.get("code") in ("beyond_tail", "stream_replaced"), (
                    f"A cursor of {stream} after lost records gets {response}")

    def __enter__(self):
        return self

    def __exit__(self, error_type, *_):
        for store in self.created:
            if error_type:
                print(f"The end of the log of {store}:\n{store.logs()}")
            store.close()


def check_history(graph):
    for stream in [*graph.streams, *graph.existing(Ledger)]:
        stream.check_history()


def delivers_externally(resource):
    return isinstance(resource, Webhook) or resource.type == "connector"


def back_up(operator):
    graph, store = operator.graph, operator.store
    archive = graph.directory / f"backup{graph.next_number()}-of-{store}.tar"
    churn = Churn(graph)
    with graph.traffic_lock:
        snapshot = Snapshot(graph)
    with concurrent.futures.ThreadPoolExecutor(1) as executor:
        command = executor.submit(store.cli, "backup", archive)
        # A small backup could otherwise finish between two ticks of the traffic.
        while not command.done():
            churn.step()
            graph.tick()
        command.result()
    churn.remove(store.admin)
    backup = Backup(archive, snapshot, churn, list(operator.lineage))
    operator.backups.append(backup)
    operator.lineage.append(backup)


def restore(operator, store_class):
    """The store is lost under load, and any earlier backup replaces it."""
    operator.note_cursors()
    lost = operator.store
    lost.power_off()
    with operator.graph.traffic_lock:
        store, backup = operator.restore_any_backup(store_class)
        operator.rewind(store, backup)
        # A renewal that is still in flight would make the takeover refuse.
        lost.proxy.wait_for_forwarded()
        store.start(TAKE_OVER)
        operator.graph.replace_restored_tokens()
    backup.churn.check_restored(store.admin)
    backup.churn.remove(store.admin)


def restore_to_directory(operator):
    restore(operator, ServerStore)


def restore_to_cluster(operator):
    restore(operator, ClusterStore)


def rehearse(operator):
    """A backup runs beside the original. It must equal the model, and change nothing outside its directory."""
    store, backup = operator.restore_any_backup(ServerStore)
    with store.running("--rehearse"):
        with operator.graph.traffic_lock:
            fork = backup.snapshot.fork(store)
        fork.replace_restored_tokens()
        for resource in filter(delivers_externally, fork.existing()):
            status = store.admin.get(resource.path)
            assert status["state"] == "paused", f"{resource} runs in a rehearsal: {status}"
        destinations = fork.existing((Sink, StreamCopy))
        fork.resources = [resource for resource in fork.resources if not delivers_externally(resource)]
        for pull in fork.existing(Pull):
            pull.pulled = pull.backed_up | pull.rolled_back
        # The backup keeps a report that was dismissed only afterwards.
        settle(fork, is_excuse=lambda problem: reports_trim(problem, destinations))
        check_history(fork)
        backup.churn.check_restored(store.admin)
        clear_out(operator, store)
    assert not store.bucket_changes(), "The rehearsal changed the bucket"


def clear_out(operator, store, is_fenced=False):
    """Asks a store that does not own the bucket for an upload, an erasure and a deletion."""
    ledger = operator.ledger
    if is_fenced:
        wait_until(
            lambda: store.admin.send("GET", "/readyz").status == 503, f"{store} to stop accepting appends")
        assert store.admin.send("POST", f"{ledger.path}/records", {}).status == 503
    else:
        ledger.append(store.admin)
    store.admin.send("POST", f"{ledger.path}:erase", {"keys": ledger.keys})
    for stream in operator.graph.streams:
        store.admin.send("DELETE", f"{stream.path}?force=true")
    # This outlasts the intervals of uploads, snapshots and erasures.
    operator.graph.flow(6)


def relocate(operator, store_class):
    """Copies a stopped server. Nothing is lost, so the model and its cursors stay as they are."""
    source = operator.store
    source.stop()
    with operator.graph.traffic_lock:
        store = operator.new_store(store_class)
        store.copy_from(source)
        operator.replaced.append(source)
        operator.graph.switch_to(store)
        store.start(TAKE_OVER)


def move_server(operator):
    relocate(operator, ServerStore)
    operator.was_moved = True


def migrate(operator):
    relocate(operator, ClusterStore)


def move_node(operator):
    """A node of a cluster needs nothing from its old machine."""
    node = operator.rng.choice(operator.store.nodes)
    with operator.store.stopped(node):
        shutil.rmtree(node.data)


def take_over(operator):
    """A restored backup replaces a store that still runs, which requires the override."""
    former = operator.store
    store, backup = operator.restore_any_backup(type(former))
    if store.kind == "server":
        assert FORCE in store.start_rejected(TAKE_OVER)
    # The model could not tell the deliveries of two stores apart.
    for resource in operator.graph.existing():
        if resource.type == "connector":
            resource.set_paused(True)
    with operator.graph.traffic_lock:
        settle(operator.graph, operator.is_expected)
        operator.note_cursors()
        operator.rewind(store, backup)
        store.start(FORCE)
        operator.graph.replace_restored_tokens()
    wait_until_fenced(former)
    former.proxy.requests.clear()
    clear_out(operator, former, is_fenced=True)
    former.power_off()
    assert not former.bucket_changes(), f"{former} changed the bucket after the takeover"
    backup.churn.check_restored(store.admin)
    backup.churn.remove(store.admin)


def wait_until_fenced(store):
    wait_until(
        lambda: list_problems(store.admin), f"{store} to report the takeover",
        accept=lambda problems: any(problem["kind"] == "bucket_fenced" for problem in problems))


def start_old_machine(operator):
    """Any replaced store boots again, and the operator deletes its data."""
    store = operator.rng.choice(operator.replaced)
    operator.graph.trace(f"  start {store}")
    store.isolate()
    store.proxy.requests.clear()
    with store.running(is_fenced=True):
        wait_until_fenced(store)
        clear_out(operator, store, is_fenced=True)
    assert not store.bucket_changes(), f"{store} changed the bucket after it was replaced"


def recover_uploads(operator):
    """Exports the records that restores have left in the bucket, and then discards them there."""
    ledger, bucket = operator.ledger, operator.store.bucket
    known_ids = sorted(cold_store.store_ids(bucket))

    def problems():
        return operator.store.admin.get("/v1/problems")["items"]

    def listed_stores():
        messages = [problem["message"] for problem in problems() if problem["kind"] == "uploads_unrecovered"]
        return [store_id for store_id in known_ids if store_id in " ".join(messages)]

    store_ids, exported = listed_stores(), set()
    for store_id in store_ids:
        store = operator.new_store(ServerStore)
        operator.graph.trace(f"  restore the uploads of {store_id} to {store}")
        store.restore_uploads(store_id)
        with store.running("--rehearse"):
            exported.update(ledger.read(store.admin))
        assert not store.bucket_changes(), "The rehearsal changed the bucket"
    assert not ledger.left_behind() - exported, f"The uploads of {store_ids} lack records: {problems()}"
    operator.backups, operator.has_later_uploads = list(operator.lineage), False
    if store_ids:
        ledger.discarded |= ledger.left_behind()
        operator.store.stop()
        operator.store.start("--tier-discard-uploads", ",".join(store_ids))
        wait_until(lambda: not listed_stores(), "the uploads to be discarded")


def erase(operator):
    if operator.rng.random() < 0.5:
        operator.ledger.wait_until_uploaded()
    operator.ledger.erase()


def upgrade(operator):
    store = operator.store

    def revoke_token():
        store.choose_node(operator.rng)
        operator.graph.tenants[0].revoke_token()

    store.upgrade(while_mixed=revoke_token)
    wait_until(
        lambda: store.admin.get("/v1/cluster")["format"], "the migration of the store",
        accept=lambda state: state["version"] == state["latest"])


ANYWHERE = (back_up, restore_to_directory, rehearse, take_over, start_old_machine, recover_uploads, erase)
ON_SERVER = (*ANYWHERE, move_server, restore_to_directory)
ON_CLUSTER = (*ANYWHERE, move_node, restore_to_cluster, migrate)
