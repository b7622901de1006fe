"""Producer headers, and a check of one sequence that spans several streams."""


def stamp(number: int, epoch: int = 1, id: str = "p") -> dict[str, str]:
    return {"Producer-Id": id, "Producer-Epoch": str(epoch), "Producer-Seq": str(number)}


def sender(server, name, shards):
    """Creates the streams "a", "b" and "c", and returns a function that sends a numbered request to one of them."""
    for stream in "abc":
        server.create(f"{name}-{stream}", {"shards": shards})
    return lambda stream, number: server.append(
        f"{name}-{stream}", number, {"Record-Key": "k", **stamp(number, id=name)})


def check_shared_counter(server, name, shards, attempts=1):
    """`attempts` must stay well below 20, because each waits a second and the server accepts any gap after 20."""
    send = sender(server, name, shards)
    for number, stream in enumerate("ababbacab"):
        for _ in range(attempts):
            response = send(stream, number)
            if response.json.get("code") != "sequence_gap":
                break
        assert response.status == 200, number
    assert send("a", 7).json["duplicate"]
    # Request 9 for stream "a" is overtaken by requests 10 and 11.
    assert send("c", 10).json["code"] == "sequence_gap"
    early = send("a", 11)
    assert (early.json["code"], early.json["expected_seq"]) == ("sequence_gap", "9")
    assert [send("a", 9).status, send("c", 10).status, send("a", 11).status] == [200] * 3
    assert [record["value"] for record in server.read_all(f"{name}-a")] == [0, 2, 5, 7, 9, 11]
