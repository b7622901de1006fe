"""Builds a random graph of resources, and sends records through it."""

import concurrent.futures
import contextlib
import itertools
import threading

from .client import Client, wait_until
from .consumers import Pull, Sink, Webhook
from .declared_tables import ExpiringTable, Table
from .destinations import StreamCopy, ViewCopy
from .producers import Appender, Inbox, Source
from .queries import AnyView, Query, View
from .resource import Stream
from .tables import Layer, LayeredView, RowsView, TableQuery, TableView
from .tenants import Tenant

PRODUCERS = (Inbox, Source)
READERS = (Query, View, TableView, TableQuery, LayeredView, Pull, Webhook, Sink, StreamCopy, ViewCopy)
"""A graph has each of these kinds at least once."""
DEPTH_MAX = 2
CHAIN_LENGTH_MAX = 3
TICK_SECONDS = 0.1


class Graph:
    """`streams` and `resources` are in the order of their creation, so each comes after those that feed it."""

    def __init__(self, deployment, rng, directory, trace):
        self.deployment, self.rng, self.directory, self.trace = deployment, rng, directory, trace
        self.tenants, self.streams, self.resources = [], [], []
        self.conditions = {}
        """The lasting faults, such as a full disk, each with the function that ends it."""
        self.next_number = itertools.count(1).__next__
        self.ticks = 0
        self.traffic_lock = threading.RLock()
        """Held during a tick of the traffic. Hold it to change a model that the traffic also changes."""

    def build(self):
        for name in ("acme", "globex"):
            tenant = Tenant(name, self.deployment)
            self.tenants.append(tenant)
            for _ in range(self.rng.choice([1, 1, 2])):
                self.add(Appender, self.add_stream(tenant, depth=0))
            self.add(Query, self.rng.choice([stream for stream in self.streams if stream.tenant is tenant]))
        self.add_tables(self.rng.choice([stream for stream in self.streams[1:] if stream.depth == 0]))
        # Every graph has a chain of the greatest length.
        first = self.add(TableView, self.streams[0])
        self.add_layer(LayeredView, self.add_layer(self.rng.choice([LayeredView, TableQuery]), first))
        for kind in (*PRODUCERS, *READERS, View):
            self.add(kind)
        for _ in range(2):
            self.add(self.rng.choice(PRODUCERS + READERS))

    def add_tables(self, stream):
        """Lets `stream` become a table, and adds a table with a short retention. The stream must have no views yet."""
        stream.may_be_table = True
        for kind in (Table, RowsView, StreamCopy):
            self.add(kind, stream)
        self.resources.append(ExpiringTable(self, stream.tenant))

    def switch_to(self, deployment):
        """Sends all further requests to another store that has the same tokens."""
        self.deployment = deployment
        for tenant in self.tenants:
            tenant.deployment, tenant.admin = deployment, deployment.admin
            tenant.client = Client(deployment, tenant.client.secret)

    def replace_restored_tokens(self):
        for tenant in self.tenants:
            tenant.replace_restored_token()

    def add_stream(self, tenant, depth):
        self.streams.append(Stream(self, tenant, depth))
        return self.streams[-1]

    def add(self, kind, stream=None):
        """Adds a resource to the graph. `create_missing` creates it on the server."""
        if issubclass(kind, Layer):
            return self.add_layer(kind)
        if kind is ViewCopy:
            return self.add_view_copy()
        depth_max = 0 if kind in PRODUCERS else DEPTH_MAX - 1 if kind is Query else DEPTH_MAX
        # A table with rows would take the endless run of a source for a snapshot, and hold back its views.
        stream = stream or self.rng.choice([
            stream for stream in self.streams
            if stream.depth <= depth_max and not (kind is Source and stream.may_be_table)])
        if kind is TableView and stream.may_be_table:
            kind = RowsView
        resource = kind(self, stream.tenant, stream)
        self.resources.append(resource)
        self.trace(f"  add {resource} on {stream}" + (f" into {resource.output}" if kind is Query else ""))
        return resource

    def add_layer(self, kind, parent=None):
        tables = [
            resource for resource in self.resources
            if isinstance(resource, AnyView | Layer) and resource.chain_length < CHAIN_LENGTH_MAX]
        parent = parent or self.rng.choice(tables)
        joined = self.rng.choice([table for table in tables if table.tenant is parent.tenant])
        layer = kind(self, parent.tenant, parent.stream, [parent, joined] if kind is LayeredView else [parent])
        self.resources.append(layer)
        self.trace(f"  add {layer} on {parent}")
        return layer

    def add_view_copy(self):
        view = self.rng.choice([resource for resource in self.resources if isinstance(resource, View | TableView)])
        copy = ViewCopy(self, view)
        self.resources.append(copy)
        self.trace(f"  add {copy} on {view}")
        return copy

    def create_missing(self):
        """Creates everything that does not exist. Returns whether there was anything."""
        missing = [resource for resource in self.resources if not resource.exists]
        missing_streams = [stream for stream in self.streams if not stream.exists]
        # A query creates its own output stream if that is to have one shard.
        implicit = [query.output for query in missing if isinstance(query, Query) and query.output.shards == 1]
        for item in [stream for stream in missing_streams if stream not in implicit] + missing:
            self.trace(f"  create {item}")
            item.create()
            item.tenant.check_counts()
        return bool(missing or missing_streams)

    def existing(self, kinds=object):
        return [resource for resource in self.resources if resource.exists and isinstance(resource, kinds)]

    def tick(self):
        with self.traffic_lock:
            for resource in self.existing():
                resource.produce()
                resource.work()
            self.ticks += 1

    @contextlib.contextmanager
    def traffic(self, tick_seconds=TICK_SECONDS):
        """Keeps producing and consuming records in another thread."""
        stop = threading.Event()

        def run():
            while not stop.is_set():
                self.tick()
                stop.wait(tick_seconds)

        with concurrent.futures.ThreadPoolExecutor(1) as executor:
            self._traffic = executor.submit(run)
            try:
                yield
            finally:
                stop.set()
            self._traffic.result()

    def flow(self, ticks=2):
        """Waits until the traffic has run for some more ticks."""
        target = self.ticks + ticks
        wait_until(lambda: self.ticks >= target or self._traffic.done(), "the traffic")

    def close(self):
        for resource in self.resources:
            resource.close()
