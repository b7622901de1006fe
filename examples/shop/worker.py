"""Packs each order of the subscription `packing`. Start several workers to share the orders."""

import http.client
import sys
import time

from api import post

SUBSCRIPTION = "/v1/subscriptions/packing"


def pack_next_orders() -> None:
    for message in post("worker.token", f"{SUBSCRIPTION}:pull", {"wait": "20s", "max_messages": 10})["messages"]:
        order = message["record"].get("value")
        try:
            print(f"packed order {order['id']}: {order['item']} for {order['customer']}", flush=True)
        except (KeyError, TypeError) as error:
            # A redelivery would fail too, so `term` ends the delivery of this record.
            print(f"rejected an invalid order: {error!r}", file=sys.stderr)
            post("worker.token", f"{SUBSCRIPTION}:ack", {"term": [{"ack_id": message["ack_id"], "reason": "invalid"}]})
            continue
        # Acknowledge after the work, so that a crash causes a redelivery instead of a loss.
        post("worker.token", f"{SUBSCRIPTION}:ack", {"ack": [message["ack_id"]]})


if __name__ == "__main__":
    while True:
        try:
            pack_next_orders()
        except (OSError, http.client.HTTPException) as error:
            print(f"retrying: {error}", file=sys.stderr)
            time.sleep(1)
