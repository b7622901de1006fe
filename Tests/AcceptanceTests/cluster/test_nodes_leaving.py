"""Nodes that drain, stop, die and come back, and one that is there twice: the others go on."""

import http.client
import subprocess

from asking import is_served, is_whole, millrace, nodes, until, view
from support.server import INVARIANT_CHECKS, PATIENCE


def test_a_node_drains_whoever_is_asked(cluster):
    drained = millrace(cluster["n1"], "drain", "n2", "--wait")
    assert drained.returncode == 0, drained
    assert cluster["n3"].call("POST", "/v1/cluster/nodes/n2:drain", timeout=60)[0] < 300, "a drain can be repeated"
    assert nodes(cluster["n3"])["n2"]["status"] == "leaving" and nodes(cluster["n3"])["n2"]["shards"] == 0
    for number in range(20):
        status, body = cluster["n2"].call("POST", "/v1/streams/s1/records", {"n": number})
        assert status == 200, body
    assert millrace(cluster["n3"], "resume", "n2").returncode == 0
    until(lambda: nodes(cluster["n1"])["n2"]["shards"] > 0, "n2 serves again")


def test_a_node_that_is_killed_is_told_of_and_its_shards_go_on(cluster):
    events = http.client.HTTPConnection(cluster["n1"].place.host, cluster["n1"].port, timeout=PATIENCE)
    events.request("GET", "/v1/cluster/events", headers={"Accept": "text/event-stream"})
    lines = events.getresponse()
    cluster["n3"].kill()
    until(lambda: nodes(cluster["n1"])["n3"]["status"] == "dead", "its death is known")
    status = millrace(cluster["n2"], "status")
    assert status.returncode == 1 and "n3 has been dead since" in status.stdout
    until(lambda: view(cluster["n1"]) == ["n1", "n2"] and is_served(cluster["n1"]), "others took over")
    assert "If one more node fails, the cluster loses quorum" in millrace(cluster["n1"], "status").stdout
    awaited = ["died", "view", "ownership"]
    while awaited:
        line = lines.readline().decode()
        assert line, f"it ended without {awaited}"
        if line == f"event: {awaited[0]}\n":
            awaited.pop(0)
    events.close()
    for number in range(4):
        assert cluster["n1"].call("POST", f"/v1/streams/s{number}/records", [{"n": n} for n in range(50)])[0] == 200
    cluster["n3"].start()
    until(lambda: is_whole(cluster) and nodes(cluster["n1"])["n3"]["status"] == "alive", "it is back")


def test_a_node_that_stops_fails_no_request_of_others(cluster):
    cluster["n2"].process.terminate()
    answers = []
    while cluster["n2"].running:
        answers.append(cluster["n1"].call("POST", "/v1/streams/s2/records", {"n": len(answers)}, timeout=30)[0])
    assert cluster["n2"].process.returncode == 0
    assert set(answers) <= {200}
    assert nodes(cluster["n1"])["n2"]["status"] == "left"
    cluster["n2"].start()
    until(lambda: is_whole(cluster), "it is back")


def test_of_two_processes_with_one_name_the_older_ends(cluster, tmp_path):
    older = cluster["n3"]
    command = older.command()
    command[command.index("--data") + 1] = str(tmp_path / "data")
    port, gossip = older.place.free_port(), older.place.free_port()
    command[command.index("--listen") + 1] = f"127.0.0.1:{port}"
    command[command.index("--gossip") + 1] = f"127.0.0.1:{gossip}"
    newer = subprocess.Popen(
        command, env={"PATH": "/usr/bin:/bin", **INVARIANT_CHECKS, **older.environment()}, stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL)
    try:
        assert older.process.wait(PATIENCE) == 3
        assert "a newer process is using this node's name" in older.last_words(200)
    finally:
        newer.terminate()
        newer.wait(PATIENCE)
        older.stop()
        older.start()
        until(lambda: is_whole(cluster), "the older one is back")
