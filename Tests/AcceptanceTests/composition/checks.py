"""The rule that must hold after every round, and the recovery that uses only what `/v1/problems` advises."""

import time

from support.server import TimedOut

from .client import POLL_SECONDS, WAIT_SECONDS, wait_until

NOTICES = {("subscription", "records_missed"), ("node", "disk_filling"), ("node", "uploads_unrecovered"),
           ("stream", "stream_rejecting"), ("token", "token_at_quota")}
"""Problems that stay listed for some time after their cause, and do not explain why a resource is stopped."""
RECOVERY_STEPS_MAX = 12


def is_notice(problem):
    is_expiry_loss = problem["kind"] == "records_missed" and "expired with up to" in problem["message"]
    return is_expiry_loss or (problem["resource"]["type"], problem["kind"]) in NOTICES


def list_problems(client):
    return [problem for problem in client.get("/v1/problems")["items"] if not is_notice(problem)]


def concerns(problem, resource):
    return problem["resource"] == {"type": resource.type, "name": resource.name}


def describe(problem):
    return f"{problem['kind']} of {problem['resource']['name']}: {problem['message']}"


def find_violations(graph, is_excuse):
    """Compares each resource with the model once. Returns {resource: description} for those that break the rule."""
    resources = graph.existing()
    for resource in resources:
        resource.work()
        resource.sample()
    for stream in reversed(graph.streams):
        stream.read()
    problems = {tenant: list_problems(tenant.client) for tenant in graph.tenants}
    violations = {}
    for resource in resources:
        try:
            difference = resource.compare()
        except AssertionError as error:
            error.add_note(f"Resource {resource}, with the status {resource.status}")
            raise
        is_listed = any(concerns(problem, resource) and is_excuse(problem) for problem in problems[resource.tenant])
        if violation := resource.misreport() or (None if resource.is_paused or is_listed else difference):
            violations[resource] = violation
    return violations


def settle(graph, is_excuse):
    """Sends new records, and waits until every resource equals the model, is paused, or is listed for its tenant.

    Only problems that satisfy `is_excuse` count, and all others must end. Returns the problems that remain.
    """
    graph.tick()
    deadline = time.monotonic() + WAIT_SECONDS
    while True:
        is_last_attempt = time.monotonic() > deadline
        violations = find_violations(graph, is_excuse)
        problems = list_problems(graph.deployment.admin)
        lingering = [problem for problem in problems if not is_excuse(problem)]
        if not violations and not lingering:
            return problems
        if is_last_attempt:
            lines = [f"{resource} {text}. Status: {resource.status}" for resource, text in violations.items()]
            lines += [f"Still listed: {describe(problem)}" for problem in lingering]
            is_wrong = any(resource.claims_completion() for resource in violations)
            raise (AssertionError if is_wrong else TimedOut)("\n".join([f"After {WAIT_SECONDS:.0f} s:", *lines]))
        time.sleep(POLL_SECONDS)


def perform_actions(graph, problems):
    """Sends each problem's action with the tenant's token, and waits until the problems have ended."""
    for problem in problems:
        [resource] = [resource for resource in graph.resources if concerns(problem, resource)]
        if not resource.exists:
            continue  # The action for another of its problems has deleted it.
        action = problem["action"]
        graph.trace(f"  {action['name']}, for {describe(problem)}")
        resource.before_action(action["name"])
        for request in action["requests"]:
            is_reset = request["path"] == f"{resource.path}:reset?force=true"
            if is_reset and resource.needs_force_to_reset():
                resource.tenant.client.expect_force_required("POST", f"{resource.path}:reset")
            resource.tenant.create(request["method"], request["path"], request.get("body"))
            # The action for a paused input resumes that view, and not the resource that is listed.
            for other in graph.resources:
                if other.is_paused and request["path"] == f"{other.path}:resume":
                    other.is_paused = False
        for stream in graph.streams:
            stream.discover()
        resource.after_action(action["name"])

    # A destination that starts over finds again that its first records were trimmed.
    reset = [problem["resource"] for problem in problems if problem["action"]["name"] == "reset"]
    resolved = [one for one in problems if one["kind"] != "records_missed" or one["resource"] not in reset]

    def remaining():
        return set(map(describe, resolved)) & set(map(describe, list_problems(graph.deployment.admin)))

    wait_until(lambda: not remaining(), lambda: f"these problems to end after their actions: {remaining()}")


def replace_closed_streams(graph):
    closed = [stream for stream in graph.streams if stream.exists and not stream.is_writable]
    for stream in closed:
        graph.trace(f"  delete the closed {stream}")
        stream.delete()
    return bool(closed)


def check_default_reads(graph):
    """Release 0.4.0 returns the last stored rows by default."""
    if graph.deployment.is_upgraded:
        with graph.traffic_lock:
            graph.tick()
            for resource in graph.existing():
                resource.check_default_read()


def check_and_recover(graph):
    """Checks the rule while the faults last. Then ends them, and repairs the graph until no problem is left."""
    if graph.conditions:
        for problem in settle(graph, is_excuse=lambda problem: True):
            graph.trace(f"  listed: {describe(problem)}")
    for tenant in graph.tenants:
        tenant.check_limits()
    for name in reversed(list(graph.conditions)):
        graph.trace(f"  end the fault of {name}")
        graph.conditions.pop(name)()
    for _ in range(RECOVERY_STEPS_MAX):
        if problems := settle(graph, is_excuse=lambda problem: "action" in problem):
            perform_actions(graph, problems)
        elif not replace_closed_streams(graph) and not graph.create_missing():
            break
    else:
        raise AssertionError(f"Problems remain after {RECOVERY_STEPS_MAX} steps of recovery")
    check_default_reads(graph)
    for tenant in graph.tenants:
        tenant.check_limits()
