"""Moves money between the tables `checking` and `savings` of a `log_source`, and checks the readers of their total."""

import threading
import time

from support.log_source import change, mark
from support.polling import until
from support.query_api import create, rows, wait_for

ACCOUNTS = 100
TOTAL = "SELECT total(c.cents + s.cents) AS cents, count(*) AS n FROM checking c JOIN savings s ON s.id = c.id"
EXPECTED = {"cents": 200 * ACCOUNTS, "n": ACCOUNTS}
PARTS = {
    "checking_total": "SELECT total(cents) AS cents, count(*) AS n FROM checking",
    "savings_copy": "SELECT id, cents FROM savings",
    "savings_total": "SELECT total(cents) AS cents FROM savings_copy"}
LAYERED = [
    "SELECT c.cents + s.cents AS cents, c.n FROM checking_total c, savings_total s",
    TOTAL.replace("savings s", "savings_copy s"),
    "SELECT max(c.cents) + total(s.cents) AS cents, count(s.cents) AS n FROM checking_total c, savings s"]
"""The total over views of different depths, and over a view beside a table."""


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

    def check_statement(sql):
        """Runs the statement while the source commits."""
        commits = [list(transfers(3)) for _ in range(30)]
        writer = threading.Thread(target=lambda: [(log.commit(*commit), time.sleep(0.002)) for commit in commits])
        writer.start()
        while True:
            response = until(lambda: server.request("POST", "/v1/sql", {"sql": sql}), accept=lambda r: r.status != 503)
            assert response.json.get("rows") == [list(EXPECTED.values())], (sql, response)
            if not writer.is_alive():
                return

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
        if turn == 10:
            for name, sql in PARTS.items():
                create(server, "views", name, sql)
            views += [create(server, "views", f"layered-{n}", sql)["name"] for n, sql in enumerate(LAYERED)]
        if turn == 40:
            above = "SELECT max(a.cents, b.cents) AS cents, min(a.n, b.n) AS n FROM `layered-0` a, `layered-1` b"
            views.append(create(server, "views", "above", above)["name"])
            rebuilt = {"sql": LAYERED[0] + " WHERE 1"}
            assert server.request("PATCH", "/v1/views/layered-0?rebuild=true", rebuilt).status == 200
        if turn == 30:
            rebuilt = server.request("PATCH", f"/v1/views/{views[0]}?rebuild=true", {"sql": TOTAL + " WHERE 1"})
            assert rebuilt.status == 200, rebuilt
        if turn == crash_turn:
            crash()
        elif rng.random() < 0.3:
            assert list(rows(server, rng.choice(views)).values()) == [EXPECTED]
        elif rng.random() < 0.3:
            check_statement(rng.choice([TOTAL, *(LAYERED if turn > 10 else [])]))
    log.commit(change("savings", {"id": "last"}))
    until(lambda: server.get("/v1/views/savings/rows/last?fresh=false").status == 200)
    for table, cents in balances.items():
        assert [rows(server, table)[str(number)]["cents"] for number in (0, ACCOUNTS - 1)] == [cents[0], cents[-1]]
    for view in views:
        wait_for(server, f"/v1/views/{view}", lambda status: "replacement" not in status)
        assert list(rows(server, view).values()) == [EXPECTED]
        assert [record["value"] for record in server.read_all(view)] == [EXPECTED], view
