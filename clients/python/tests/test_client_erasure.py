"""Erasing keys, and the status of erasures and tiering."""

import pytest

import millrace


def test_erased_records_are_skipped(url, stream):
    with millrace.Client(url) as client:
        client.append_many(stream, [millrace.New(key, key=key) for key in "abac"])
        assert client.erase_key(stream, "a", dry_run=True)["records"] == "2"
        assert [part["name"] for part in client.erase_key(stream, "a", dry_run=True)["plan"]] == [stream]
        assert "plan" not in client.erase_key(stream, "a", dry_run=True, cascade=False)
        with pytest.raises(TypeError, match="str or bytes"):
            client.erase_key(stream, 7)
        for key in ("a", b"c"):
            erasure = client.erase_key(stream, key)["erasure"]
            assert client.get_erasure(stream, erasure["id"])["key_count"] == 1
        assert [record.value for record in client.read(stream)] == ["b"]
        assert client.get_tier(stream)["enabled"] is False
