"""Runs one seed, and prints its trace. pytest shows the trace if the test fails."""

import contextlib
import os
import random
import time

from support.server import LONG, drawn_seed

from . import events
from .checks import check_and_recover
from .graph import Graph
from .jobs import Job


def seed_offsets(in_long_suite):
    return range(int(os.environ.get("SEEDS", in_long_suite if LONG else 1)))


def run(play, deployment, seed_offset, rounds, directory, options=""):
    """`options` are the variables with which `make composition` selects the calling test."""
    seed = drawn_seed() + seed_offset
    print(f"This test uses the seed {seed}.")
    rounds = int(os.environ.get("COMPOSITION_ROUNDS") or rounds)
    started = time.monotonic()

    def trace(text):
        print(f"{time.monotonic() - started:6.1f} {text}", flush=True)

    graph = Graph(deployment, random.Random(seed), directory, trace)
    with contextlib.closing(deployment), contextlib.closing(graph):
        try:
            deployment.start()
            deployment.enable_authentication()
            play(graph, rounds)
        except BaseException as error:
            print(f"The end of the server's log:\n{deployment.logs()}")
            error.add_note(f"To reproduce: make composition SEED={seed} ROUNDS={rounds} {options}")
            raise


def play_faults(graph, rounds):
    # The plan has its own generator, so that the events of a seed do not depend on the state of the graph.
    planner = random.Random(graph.rng.random())
    graph.build()
    graph.create_missing()
    check_and_recover(graph)
    for number in range(1, rounds + 1):
        graph.deployment.choose_node(planner)
        job = Job(graph) if number % 2 else None
        with graph.traffic():
            graph.flow()
            for event in events.draw_round(planner, graph.deployment.features):
                graph.trace(f"round {number}: {event.apply.__name__}")
                event.apply(graph)
                graph.flow()
        check_and_recover(graph)
        if job:
            job.finish()
    graph.trace("end: resume everything, so that every output must equal the model")
    events.resume(graph)
    check_and_recover(graph)
    graph.trace(f"passed with {sum(len(stream.log.values) for stream in graph.streams)} records in the streams")
