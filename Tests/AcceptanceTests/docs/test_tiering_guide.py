"""Runs the examples of docs/guides/tiering.md against a local bucket."""

from pathlib import Path

import pytest

from page_runner import TIERING, blocks, reader_environment, replaced, run_page
from support.bucket_service import KEY_ID, REGION, SECRET
from support.buckets import Bucket
from support.server import BINARY

pytestmark = pytest.mark.single


def test_the_examples_work(tmp_path: Path) -> None:
    with Bucket() as bucket:
        names = {"s3://history/shop": bucket.url, "https://s3.example.org": bucket.endpoint}
        found = [block for block in blocks(replaced(TIERING.read_text(encoding="utf-8"), names)) if block.is_run]
        assert [bucket.endpoint in block.code for block in found if block.is_server] == [True]
        environment = {
            name: value for name, value in reader_environment(tmp_path).items() if not name.startswith("AWS_")}
        environment |= {"AWS_ACCESS_KEY_ID": KEY_ID, "AWS_SECRET_ACCESS_KEY": SECRET, "AWS_REGION": REGION}
        assert [fault for _, fault in run_page(found, 2, str(BINARY), environment)] == []
        assert bucket.names("marker")
