"""Moves money between the tables `checking` and `savings` of a `log_source`, and checks the views of their total."""

from support.log_source import change, mark
from support.polling import until
from support.query_api import create, rows, wait_for

ACCOUNTS = 100
TOTAL = "SELECT total(c.cents + s.cents) AS cents, count(*) AS n FROM checking c JOIN savings s ON s.id = c.id"
EXPECTED = {"cents": 200 * ACCOUNTS, "n": ACCOUNTS}


def run_transfers(server, log, rng, crash):
    balances = {table: [100] * ACCOUNTS for table in ("checking", "savings")}

    def account(table, number, text=""):
        return change(table, {"id": number, "cents": balances[table][number], "text": text})

    def transfers(count, text=""):
        for _ in range(count):
            cents = rng.randrange(50)
            for table, sign in rng.sample([("checking", -1), ("savings", 1)], 2):
                number = rng.randrange(ACCOUNTS)
                balances[table][number] += sign * cents
                yield account(table, number, text)

    log.commit(*(mark(table, "STARTED") for table in balances))
    log.commit(*(account(table, number) for table in balances for number in range(ACCOUNTS)),
               *(mark(table, "COMPLETE") for table in balances))
    wait_for(server, "/v1/streams/savings/table", lambda table: table["rows"] == str(ACCOUNTS))
    views, large_turn, crash_turn = [], rng.randrange(60), rng.randrange(60)
    for turn in range(60):
        # The large commit exceeds one step of a view.
        log.commit(*(transfers(25, "x" * 100_000) if turn == large_turn else transfers(rng.choice([1, 1, 20]))))
        if turn % 20 == 0:
            views.append(create(server, "views", f"total-{turn}", TOTAL)["name"])
        if turn == 30:
            rebuilt = server.request("PATCH", f"/v1/views/{views[0]}?rebuild=true", {"sql": TOTAL + " WHERE 1"})
            assert rebuilt.status == 200, rebuilt
        if turn == crash_turn:
            crash()
        elif rng.random() < 0.3:
            assert rows(server, views[-1]) == {"[]": EXPECTED}
    log.commit(change("savings", {"id": "last"}))
    until(lambda: server.get("/v1/views/savings/rows/last?fresh=false").status == 200)
    for table, cents in balances.items():
        assert [rows(server, table)[str(number)]["cents"] for number in (0, ACCOUNTS - 1)] == [cents[0], cents[-1]]
    wait_for(server, f"/v1/views/{views[0]}", lambda view: "replacement" not in view)
    for view in views:
        assert rows(server, view) == {"[]": EXPECTED}
        assert [record["value"] for record in server.read_all(view)] == [EXPECTED]
