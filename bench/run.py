#!/usr/bin/env python3
"""Runs benchmarks by name and prints Markdown tables. The raw results are saved in bench/results/NAME.json.

    bench/run.sh append|http2|batch|latency|streams|fanout|idle|catchup|restart|all
    bench/run.sh realistic-append|sustained-keys|keyed-batch|checked-batch|pages|compression|append-instructions
    bench/run.sh background|application
    bench/run.sh pull|consume-sse|webhooks|webhook-scaling|ingest|subscriptions|inflight
    bench/run.sh short-streams|protocol-append|cluster-short-streams
    bench/run.sh connectors|database-connectors|copy-cost
    bench/run.sh membership|sql|nexmark|views|own-rows|large-state|tables|tiering
    bench/run.sh cluster|cluster-reads|cluster-faults|cluster-shards|cluster-pools
    BEFORE=/old/millrace bench/run.sh change [ROW…]   Fails if a row is more than 10 % behind BEFORE
    bench/run.sh headline                             Runs the benchmarks that the docs quote
    bench/run.sh publish                              Regenerates the docs' tables and chart from the saved results

Environment variables:
    BENCH_RUNS     Number of runs (default: 5)
    BENCH_SECONDS  Duration of each run in seconds (default: 5)
    BENCH_PORT     First of the ten ports to use (default: 21700)
    BENCH_DIR      Directory for server data (default: a temporary directory)
    BENCH_RESULTS  Directory for results (default: bench/results)
    MILLRACE       Binary to measure instead of the current build
    BENCH_COMMIT   Commit to record in the results. Results for MILLRACE cannot be published without it.
    BEFORE         Binary to compare with in change
    FILL_GB        Gigabytes to store for the restart and sql benchmarks (default: 10)
    APPEND_PARTS        Comparisons in the append benchmark (default: redis,nginx,jetstream,both-cores)
    APPEND_CONNECTIONS  Numbers of connections in append and realistic-append (default: 64,256)
    REALISTIC_PARTS     Whether realistic-append sends each header alone, or all together (default: each,all)
    PULL_PARTS          Key ordering with 1 KiB alone, or the other rows of pull too (default: key,variants)
    PULL_RECORDS        Backlog for the consumers, whose run ends early if they finish it (default: 400,000 per second)
    BACKGROUND_PARTS      Parts of the background benchmark to run (default: backup,upload,erasure,sql,view)
    BACKGROUND_RATE       Its appends per second (default: half of the measured maximum)
    BACKGROUND_UPLOAD_MB  Backlog of its upload part (default: 80 × (BENCH_SECONDS + 2))
    APPLICATION_RATE     Appends per second in the application benchmark (default: 30)
    APPLICATION_READERS  Its number of live readers (default: 1000)
    SHORT_STREAMS  Number of streams in the short-streams benchmark (default: 1000000)
    CLUSTER_STREAMS  Number of streams up to which cluster-short-streams goes (default: 4000)
    CLUSTER_SHARDS   Numbers of shards in the cluster benchmark (default: 1,8,64)
    CLUSTER_BATCHES  Its batch sizes in KiB (default: 64,1024)
    POOL_PARTS       Parts of the cluster-pools benchmark to run (default: creation,capacity,churn,busy)
    POOL_STREAMS     Number of streams in its capacity part, with a tenth as many subscriptions (default: 100000)
    POOL_CHURN_SECONDS  Duration of its churn part (default: 1800)
    POOL_CHURN_RATE     New streams per second in that part (default: 10)
    FANOUT_READERS   Numbers of readers in the fanout benchmark (default: 200,2000)
    DATABASE_ROWS    Number of rows in the database-connectors and copy-cost benchmarks (default: 1000000)
    SQL_PARTS      Parts of the sql benchmark to run (default: scan,latency,fanout,memory)
    SQL_RECORDS    Number of records that its scan and latency parts query (default: 2000000)
    SQL_READERS    Number of readers in its fanout part (default: 2000)
    NEXMARK_EVENTS        Number of events (default: 1000000)
    NEXMARK_QUERIES       Queries to run, such as q1,q5 (default: all that are supported)
    VIEW_PARTS            Parts of the views benchmark to run (default: latency,fanout,recovery,takeover,memory)
    VIEW_APPENDS          Number of appends in its latency part (default: 2000)
    VIEW_FANOUT_APPENDS   Number of appends in its fanout part (default: 100)
    VIEW_RECOVERY_GROUPS  Number of groups in its recovery and takeover parts (default: 1000000)
    VIEW_MEMORY_GROUPS    Number of groups in its memory part (default: 10000000)
    OWN_ROWS_CUSTOMERS    Numbers of connected customers in the own-rows benchmark (default: 10,5000)
    OWN_ROWS_CHANGES      Number of changes in each of its runs (default: 3000)
    LARGE_STATE_GROUPS    Numbers of groups in the large-state benchmark (default: 100000,1000000,10000000)
    TABLE_PARTS          Parts of the tables benchmark to run (default: snapshot,memory,idle)
    TABLE_SNAPSHOT_ROWS  Number of rows in its snapshot part (default: 500000)
    TABLE_MEMORY_ROWS    Numbers of rows in its memory part (default: 1000000,5000000)
    TABLE_IDLE_COUNT     Number of tables in its idle part (default: 500)
    TABLE_IDLE_SECONDS   Duration of the CPU measurement in that part (default: 15)
    TIER_PARTS         Parts of the tiering benchmark to run (default: size,appends,reads,latency,memory)
    TIER_EVENTS        Number of events in its size part (default: 50000)
    TIER_APPEND_BYTES  Event sizes in its appends part (default: 240,1024)
    TIER_READ_MB       Megabytes that its reads and latency parts read (default: 600)
    TIER_LATENCY_MS    Delay of each bucket request in its latency part (default: 25)
    TIER_MEMORY_MB     Megabytes stored at each sample of its memory part (default: 1000,10000)
"""
import sys

import membership
import publish
from harness import (
    application,
    background,
    changes,
    cluster,
    compression,
    connectors,
    copy_cost,
    databases,
    headline,
    inboxes,
    instructions,
    large_state,
    machine,
    nexmark,
    outages,
    own_rows,
    pools,
    realistic,
    settings,
    short_streams,
    sql,
    sustained_keys,
    tables,
    tiering,
    views,
    webhook_scaling,
    workloads,
)

ALL = (workloads.ALL | realistic.ALL | compression.ALL | inboxes.ALL | connectors.ALL | cluster.ALL | outages.ALL
       | databases.ALL | sql.ALL | nexmark.ALL | views.ALL | short_streams.ALL | webhook_scaling.ALL
       | instructions.ALL | pools.ALL | sustained_keys.ALL | tiering.ALL | tables.ALL | copy_cost.ALL
       | large_state.ALL | own_rows.ALL | background.ALL | application.ALL | {"membership": membership.measure})


def main() -> int:
    names = sys.argv[1:]
    if names[:1] == ["change"]:
        return changes.compare(names[1:])
    if names == ["headline"]:
        return headline.run()
    if names == ["publish"]:
        return publish.publish(settings.RESULTS, settings.BENCH.parent, list(ALL))
    if names == ["all"]:
        names = list(ALL)
    if not names or any(name not in ALL for name in names):
        print(__doc__, file=sys.stderr)
        return 2
    print(machine.describe(), flush=True)
    missed = 0
    for name in names:
        report = ALL[name]()
        report.save(name)
        print(report.markdown(name), flush=True)
        missed += report.missed
    print(f"\n{missed} target(s) missed." if missed else "\nEvery target reached.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
