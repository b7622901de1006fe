"""`bench/run.sh publish` regenerates the docs from one commit's results, and rejects anything else."""

import json
import pathlib
import subprocess
import sys
import xml.etree.ElementTree

import pytest

BENCH = pathlib.Path(__file__).resolve().parents[2] / "bench"
PUBLISH = "import pathlib, sys, publish; root = pathlib.Path(sys.argv[1]); exit(publish.publish(root / 'r', root, []))"
SETUP = {"commit": "0123abcd", "hardware": "Machine: test.", "runs": 3, "seconds": 2,
         "environment": {"BENCH_RUNS": "3"}, "peers": {"nats-server": "2.15.1"}}
BATCH_RATES = {"millrace, 1 loop": 800_000, "millrace, 2 loops": 1_000_000, "JetStream R1 default": 500_000,
               "JetStream R1 always": 20_000}


@pytest.fixture
def root(tmp_path):
    for directory in ("r", "bench", "docs/pictures"):
        (tmp_path / directory).mkdir(parents=True)
    (tmp_path / "docs/performance.md").write_text((BENCH.parent / "docs/performance.md").read_text())
    save(tmp_path, "batch", {label: [{"records_per_second": rate}] for label, rate in BATCH_RATES.items()})
    return tmp_path


def save(root, name, runs, **setup):
    (root / f"r/{name}.json").write_text(json.dumps({
        "title": f"Title of {name}", "setup": SETUP | setup, "runs": runs, "tables": [f"Table of {name}", ""],
        "verdicts": [["ratio", "0.5", "≥ 1", False]]}))


def publish(root):
    return subprocess.run([sys.executable, "-c", PUBLISH, root], cwd=BENCH, capture_output=True, text=True)


def test_a_subset_and_an_unknown_benchmark_are_published(root):
    save(root, "other", {})
    original = (root / "docs/performance.md").read_text()
    done = publish(root)
    assert done.returncode == 0, done.stderr
    assert "append was not run" in done.stderr

    page = (root / "docs/performance.md").read_text()
    assert "| 1,000,000 records/s | JetStream, synced: 20,000 records/s; default: 500,000 records/s |" in page
    assert "`0123abcd`" in page and "| `append` |" not in page
    assert page.partition("<!-- end")[2] == original.partition("<!-- end")[2]
    figures = (root / "bench/figures.md").read_text()
    assert "`BENCH_RUNS=3 bench/run.sh other`" in figures and "Table of batch" in figures and "**missed**" in figures
    bars = xml.etree.ElementTree.parse(root / "docs/pictures/performance.svg").findall("{*}rect")[1:]
    widths = [float(bar.get("width")) for bar in bars]
    assert [width / widths[0] for width in widths] == pytest.approx([1, 0.02, 0.5], abs=0.001)


def test_the_summary_has_the_background_and_application_latencies(root):
    alone = {"answers_per_second": 12_000, "latency_p50_us": 1000, "latency_p99_us": 2000}
    save(root, "background", {"none": [alone], "sql": [alone | {"latency_p99_us": 3000}]})
    receipts = {"append": 1000, "stream": 2000, "view": 3000, "latency": 4000}
    save(root, "application", {"millrace": [
        {f"{name}_{quantile}_us": value for name, value in receipts.items() for quantile in ("p50", "p99")}]})
    assert publish(root).returncode == 0
    page = (root / "docs/performance.md").read_text()
    assert "Alone: p50 1.0 ms, p99 2.0 ms<br>SQL scan: p50 1.0 ms, p99 3.0 ms |" in page
    assert "Reader of the view: p50 3.0 ms, p99 3.0 ms<br>Webhook: p50 4.0 ms" in page


def test_only_the_separate_runs_of_the_previous_page_are_kept(root):
    figures, separate = root / "bench/figures.md", "\n## Separate runs\n\n### Pools\n"
    figures.write_text("## Outdated\n" + separate)
    assert publish(root).returncode == 0
    assert figures.read_text().endswith(separate) and "Outdated" not in figures.read_text()


@pytest.mark.parametrize("setup, message", [
    ({"commit": "4567cdef"}, "4567cdef: other"),
    ({"hardware": "Machine: another."}, "mix machines"),
    ({"peers": {"nats-server": "2.10.0"}}, "mix versions of nats-server"),
])
def test_mixed_results_are_rejected_and_nothing_is_written(root, setup, message):
    save(root, "other", {}, **setup)
    done = publish(root)
    assert done.returncode == 1 and message in done.stderr
    assert not (root / "bench/figures.md").exists()


@pytest.mark.parametrize("commit", ["unknown", "0123abcd-modified"])
def test_results_without_a_definite_commit_are_rejected(root, commit):
    save(root, "batch", {}, commit=commit)
    done = publish(root)
    assert done.returncode == 1 and "BENCH_COMMIT" in done.stderr


def test_the_nexmark_mean_excludes_a_query_that_is_too_short_to_measure(root):
    seconds = {"q0, Millrace": 2, "q0, Flink": 1, "q8, Millrace": 1, "q8, Flink": 0.01,
               "q0, durable Flink": 4, "q8, durable Flink": 1}
    save(root, "nexmark", {label: [{"cpu_seconds": value, "events": 1000}] for label, value in seconds.items()})
    assert publish(root).returncode == 0
    page = (root / "docs/performance.md").read_text()
    assert "| 500 events per CPU-second" in page and "or output: 1,000" in page and "file sink: 250 |" in page
