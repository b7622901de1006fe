"""The scenario in which an operator backs up, restores and replaces a store while records flow."""

import random

from support.tiered import COLD

from . import actions, events
from .checks import check_and_recover
from .consumers import Pull, Sink, Webhook
from .declared_tables import Table
from .graph import PRODUCERS, READERS
from .ledger import Ledger
from .producers import Appender, Source
from .queries import Query, View
from .tables import LayeredView, TableView
from .tenants import Tenant

CHANGES = (
    events.trim_stream, events.trim_unread_records, events.recreate_stream, events.delete_resource,
    events.toggle_tiering, events.replace_statements, events.pause, events.resume, events.revoke_token)
"""What users do between the actions, so that a restore also has to undo changes of the catalog."""
TABLE_CHANGES = (events.trim_table, events.restart_table_reader, events.trim_unread_rows)
CHANGE_PROBABILITY = 0.4
TICK_SECONDS = 0.25


def build(graph):
    """Builds a small graph, because most actions start all of its workers and read all of its history."""
    tenant = Tenant("acme", graph.deployment)
    graph.tenants.append(tenant)
    # In a cluster, only the stream with one shard starts in a pool.
    for shards, tier in zip((1, 2), graph.rng.sample([None, COLD], 2), strict=True):
        stream = graph.add_stream(tenant, depth=0)
        stream.shards, stream.tier = shards, tier
        graph.add(Appender, stream)
    graph.add_tables(graph.rng.choice(graph.streams))
    for kind in (Source, Query, View, TableView, LayeredView, Pull, Webhook, Sink):
        graph.add(kind)
    graph.add(graph.rng.choice(PRODUCERS + READERS))
    graph.resources.append(Ledger(graph, tenant))


def draw_actions(operator, rng, is_cluster_run):
    """Yields actions from a shuffled deck, so that a run repeats one only if no unused action is possible."""
    if not operator.store.is_upgraded:
        # The other actions create stores of the current release.
        yield from rng.sample([actions.erase, actions.back_up], 2)
        yield actions.upgrade
    if not operator.backups:
        yield actions.back_up
    choices = actions.ON_CLUSTER if is_cluster_run else actions.ON_SERVER
    deck = []
    while True:
        possible = [action for action in deck if is_possible(action, operator, is_cluster_run)]
        if possible:
            deck.remove(possible[0])
            yield possible[0]
        else:
            deck += rng.sample(choices, len(choices))


def is_possible(action, operator, is_cluster_run):
    if is_cluster_run and operator.store.kind == "server":
        return action in (actions.back_up, actions.migrate, actions.restore_to_cluster)
    conditions = {
        actions.migrate: False, actions.start_old_machine: operator.replaced,
        actions.recover_uploads: operator.has_later_uploads}
    return conditions.get(action, True)


def play_operations(graph, rounds):
    # The plan has its own generator, so that the actions of a seed do not depend on the state of the graph.
    planner = random.Random(graph.rng.random())
    is_cluster_run = graph.deployment.kind == "cluster"
    build(graph)
    graph.create_missing()
    check_and_recover(graph)
    changes = CHANGES
    if graph.existing(Table):
        # Every backup then has rows whose records are gone.
        events.trim_table(graph)
        check_and_recover(graph)
        changes += TABLE_CHANGES
    with actions.Operator(graph, planner) as operator:
        plan = draw_actions(operator, planner, is_cluster_run)
        for number in range(1, rounds + 1):
            graph.deployment.choose_node(planner)
            if planner.random() < CHANGE_PROBABILITY:
                apply_under_load(graph, number, planner.choice(changes), graph)
                check_and_recover(graph)
            action = next(plan)
            if number == rounds and operator.backups and not operator.created and operator.store.is_upgraded:
                # Even a short run must use its backup.
                action = actions.restore_to_cluster if is_cluster_run else actions.restore_to_directory
            apply_under_load(graph, number, action, operator)
            operator.check()
        if operator.store.is_upgraded:
            # Every run erases a key in the store that its actions have left.
            apply_under_load(graph, rounds + 1, actions.erase, operator)
            operator.check()
        graph.trace("end: resume everything, so that every output must equal the model")
        events.resume(graph)
        check_and_recover(graph)
    graph.trace(f"passed with {sum(len(stream.log.values) for stream in graph.streams)} records in the streams")


def apply_under_load(graph, number, function, argument):
    graph.trace(f"round {number}: {function.__name__} on {graph.deployment}")
    with graph.traffic(TICK_SECONDS):
        graph.flow()
        function(argument)
        graph.flow()
