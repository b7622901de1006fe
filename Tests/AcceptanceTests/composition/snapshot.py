"""A copy of the model from the moment before a backup began, which is the least that a restore must contain."""

import copy

from .graph import Graph


class Snapshot:
    """Hold the graph's `traffic_lock` for every call. The graph must not gain resources after the snapshot."""

    def __init__(self, graph):
        for resource in graph.existing():
            resource.before_backup()
        self.graph, self.parts = graph, parts_of(graph)
        self.external = [graph.deployment]
        self.external += [getattr(part, name) for part in (*graph.tenants, *graph.resources) for name in part.external]
        self.states = self._copy([vars(part) for part in self.parts], graph)

    def rewind(self, graph, deployment):
        """Makes `graph` the model of a deployment that was restored from the backup."""
        for part, state in zip(parts_of(graph), self._copy(self.states, graph), strict=True):
            vars(part).update(state)
        graph.switch_to(deployment)
        for resource in graph.existing():
            resource.after_restore()

    def fork(self, deployment):
        """Returns a separate model, for a restored deployment that runs beside the original."""
        fork = Graph(deployment, self.graph.rng, self.graph.directory, self.graph.trace)
        for name in ("tenants", "streams", "resources"):
            setattr(fork, name, [copy.copy(part) for part in getattr(self.graph, name)])
        self.rewind(fork, deployment)
        return fork

    def _copy(self, states, graph):
        """Copies the states deeply, except that they refer to the parts of `graph` and share the external objects."""
        replacements = {id(old): new for old, new in zip(self.parts, parts_of(graph), strict=True)}
        replacements |= {id(shared): shared for shared in self.external}
        return copy.deepcopy(states, {id(self.graph): graph, **replacements})


def parts_of(graph):
    return [*graph.tenants, *graph.streams, *graph.resources]
