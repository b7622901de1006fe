"""A running cluster in a server's place: each connection goes to one of its nodes, by chance from a seed.

`MILLRACE_TESTS_ON=cluster pytest Tests/AcceptanceTests` holds a cluster to the same contract as a machine alone: to the
tests for which it matters who owns what, and with MILLRACE_LONG=1 to all. What is about one process (its memory, files,
signals, restarts) is left out.
"""

import os
import pathlib
import random
import shutil
import sys
import time

import pytest

from support.server import BINARY, LONG, ROOT, Server

sys.path.append(str(ROOT / "scripts"))

from cluster import Cluster, scratch  # noqa: E402

ON_CLUSTER = os.environ.get("MILLRACE_TESTS_ON") == "cluster"
SEED = os.environ.get("SEED", "42")
SUITE = pathlib.Path(__file__).parents[1]

# The files that are about the contract. Of each, the tests whose request may come to another node than the one that
# has to answer, where that could go wrong by itself; all else is said and checked by the same code as on a machine
# alone, and runs with MILLRACE_LONG=1. In any case, tests that make a server of their own are left out.
CONTRACT = {
    # The node that is asked parses, the owner appends: bytes, refusals and the expected tail go from one to the other;
    # a request's records may have several owners; what was answered before is known to the owner alone.
    "append/test_append.py": [
        "test_one_json_record_comes_back_byte_for_byte", "test_an_envelope_carries_keys_headers_and_bytes",
        "test_equal_keys_share_a_shard_and_key_pointer_takes_them_from_values",
        "test_keyless_requests_are_spread_over_shards", "test_an_append_at_an_expected_tail",
        "test_a_producers_retry_is_appended_once", "test_a_keyless_retry_goes_to_the_same_shard",
        "test_an_idempotency_key_answers_as_the_first_did"],
    "append/test_idempotency.py": [
        "test_another_body_is_told_though_it_would_go_to_another_shard",
        "test_a_producers_digest_covers_the_key_as_well", "test_a_batch_over_several_shards_is_one_request",
        "test_a_key_on_a_shards_url_is_the_same_key", "test_a_refused_request_leaves_its_key_free",
        "test_many_at_once_with_one_key_append_once"],
    # A batch above the NATS message limit and its dead letters are forwarded to several owners, one part at a time.
    "append/test_shipped_batches.py": ["test_every_record_is_stored_once_in_the_stream_or_as_a_dead_letter"],
    # Pages and tails are put together from shards of several nodes, and go on where another node stopped.
    "read/test_read.py": [
        "test_pages_join_without_a_hole", "test_places_to_start_from", "test_only_one_key",
        "test_a_cursor_of_another_stream_is_refused", "test_long_poll_waits_for_the_next_record",
        "test_long_poll_ends_empty_handed", "test_live_ndjson_is_a_tail_for_shells", "test_values_alone",
        "test_a_page_below_the_tail_can_be_kept"],
    "read/test_sse.py": [
        "test_resume_by_last_event_id_wins_over_cursor_and_from", "test_many_shards_keep_each_shards_order",
        "test_a_gap_is_said_when_retention_overtook_the_reader",
        "test_the_end_is_said_and_whoever_comes_back_gets_204", "test_a_deleted_stream_ends",
        "test_only_one_key_with_checkpoints"],
    "read/test_sse_parsers.py": [],
    "cli/test_cli_bench.py": ["test_all_phases_read_what_they_appended_and_delete_the_stream"],
    "durable/test_durable_streams.py": [
        "test_random_requests_match_the_model", "test_a_long_poll_ends_with_data_or_the_close",
        "test_events_keep_spaces_and_end_at_the_close", "test_a_deleted_source_is_gone_until_its_last_fork_is_deleted"],
    # Only a shard's owner knows that it is closed, and any node may see the uses of a stream that expires.
    "lifecycle/test_closing.py": [
        "test_a_closed_stream_accepts_only_retries", "test_a_last_append_closes_all_shards",
        "test_waiting_readers_end_at_the_close", "test_a_subscription_ends_once_all_records_are_settled",
        "test_a_close_ends_a_waiting_pull", "test_stream_seq_must_grow_bytewise"],
    "lifecycle/test_expiry.py": [
        "test_a_use_restarts_the_idle_ttl_and_head_does_not", "test_an_append_creates_its_stream_on_request"],
    # What one node made, changed or deleted, any other has to know for the next request.
    "streams/test_streams.py": [
        "test_put_creates_then_finds_it_so", "test_create_only", "test_patch_merges_and_refuses_a_lost_race",
        "test_lists_come_in_pages", "test_trim_moves_earliest_and_says_where_to_go_on",
        "test_a_stream_made_again_shares_nothing"],
    "subscriptions/test_subscriptions.py": [
        "test_patch_merges_and_refuses_a_lost_race", "test_a_stream_in_use_stays_unless_forced"],
    # A subscription has one owner, its stream's shards have others, and consumers are at any node: their waits, their
    # going away, and the end of what they wait for go through it.
    "subscriptions/test_subscription_lists.py": [
        "test_lists_come_in_pages", "test_records_that_were_trimmed_are_a_gap"],
    "subscriptions/test_pull.py": [
        "test_what_is_acknowledged_is_not_delivered_again", "test_a_record_is_as_in_reads",
        "test_a_wait_ends_with_the_first_record_or_empty", "test_waiting_consumers_share_what_comes",
        "test_a_client_that_goes_away_while_it_waits_takes_nothing_with_it",
        "test_what_is_given_up_goes_to_the_dead_letters_with_its_story",
        "test_answers_come_in_the_order_ack_nak_extend_term", "test_no_more_is_in_flight_than_may_be",
        "test_what_was_trimmed_is_not_delivered_again",
        "test_who_waits_for_a_key_is_answered_once_a_trim_lets_go_of_it",
        "test_a_wait_through_a_resume_ends_with_what_was_held_back",
        "test_seek_goes_back_and_ahead_and_what_was_given_before_is_stale"],
    "transport/test_compression.py": ["test_a_pull_is_compressed_once"],
    "subscriptions/test_messages_sse.py": [
        "test_messages_come_as_events_and_are_settled_beside", "test_a_connection_has_its_share_and_no_more",
        "test_closing_gives_its_messages_back_at_once", "test_consumers_of_both_kinds_share",
        "test_the_end_of_a_subscription_is_an_event_and_then_404",
        "test_the_end_of_its_stream_is_an_event_and_then_410", "test_a_pause_is_silence_and_a_resume_goes_on"],
    "subscriptions/test_subscription_scenarios.py": [
        "test_deleted_with_active_consumers", "test_a_stream_that_is_deleted_under_a_subscription"],
    # One node sends; any other is told to change, pause, test and repeat it.
    "webhooks/test_webhooks.py": [
        "test_records_arrive_signed_with_their_attributes", "test_pause_and_resume",
        "test_a_change_takes_effect_at_once", "test_a_deleted_webhook_sends_nothing_more",
        "test_a_webhook_can_be_tried_as_soon_as_it_is_made", "test_no_test_goes_out_for_a_stream_that_is_gone",
        "test_a_batch_is_sent_again_whole"],
    "webhooks/test_webhook_credentials.py": ["test_a_token_is_cached_and_refreshed_once_after_401"],
    "webhooks/test_webhooks_trouble.py": [
        "test_410_disables_and_loses_nothing", "test_what_cannot_be_delivered_is_a_dead_letter_once"],
}


def others():
    """Returns the test files that do not run against the shared cluster. The long suite includes sql/."""
    files = (str(file.relative_to(SUITE)) for file in SUITE.glob("*/test_*.py"))
    return [name for name in files if name not in CONTRACT and not name.startswith("sql/")]


def choose(config, items):
    """Leaves the tests that the table names, or all with MILLRACE_LONG=1."""
    for name, tests in CONTRACT.items():
        text = (SUITE / name).read_text()
        if unknown := [test for test in tests if f"def {test}(" not in text]:
            raise pytest.UsageError(f"every_node.py names tests that {name} does not have: {unknown}")
    if LONG:
        return
    named = {(SUITE / name, test) for name, tests in CONTRACT.items() for test in tests}
    left = [item for item in items if (item.path, item.originalname) not in named]
    config.hook.pytest_deselected(items=left)
    items[:] = [item for item in items if (item.path, item.originalname) in named]


class EveryNode(Server):
    """The part of a server that speaks."""

    def __init__(self, *settings):
        self.folder = scratch()
        self.cluster = Cluster(self.folder, BINARY, settings=settings)
        self.random, self.tls = random.Random(SEED), None

    @property
    def port(self):
        return self.random.choice(self.cluster.nodes).port

    def start(self):
        try:
            self.cluster.start()
        except BaseException:
            self.close()
            raise
        return self

    def close(self):
        self.cluster.kill()
        shutil.rmtree(self.folder, ignore_errors=True)

    def request(self, method, path, *arguments, **options):
        answer = super().request(method, path, *arguments, **options)
        if method == "DELETE" and answer.status < 300:
            self.wait_until_gone(path.partition("?")[0])
        return answer

    def wait_until_gone(self, path, wait=20):
        """The other nodes hear of it some milliseconds later; what the test asks next may go to one of them.

        A deleted stream that still has forks responds with 410.
        """
        deadline = time.monotonic() + wait
        for node in self.cluster.nodes:
            while node.call("GET", path)[0] not in (404, 410) and time.monotonic() < deadline:
                time.sleep(0.01)

    @property
    def alive(self):
        return all(node.running for node in self.cluster.nodes)

    def log_text(self):
        return "\n".join(f"{node.name}:\n{node.last_words(40)}" for node in self.cluster.nodes)
