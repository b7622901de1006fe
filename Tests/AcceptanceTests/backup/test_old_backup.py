"""A rehearsal can read a backup whose records and streams have expired since."""

from support.backups import take, unpacked
from support.clock_steps import at, values, wait_until_empty
from support.polling import until


def test_a_rehearsal_keeps_what_has_expired_since_the_backup(fresh, tmp_path):
    original, archive = fresh("--rehearse").start(), tmp_path / "backup.tar"
    original.create("short", {"retention": {"age": "1s"}})
    original.create("dated", {"expires_at": at(10).removeprefix("@")})
    for stream in ("short", "dated"):
        assert original.append(stream, "old").status == 200
    take(original, archive)
    rehearsal = unpacked(fresh, archive, "--rehearse").start()
    # This server starts later, so the rehearsal has had its sweep by the time that the records are gone here.
    ordinary = unpacked(fresh, archive).start()
    wait_until_empty(ordinary, "short")
    until(lambda: ordinary.get("/v1/streams/dated").status == 404)
    assert values(rehearsal, "short") == values(rehearsal, "dated") == ["old"]
