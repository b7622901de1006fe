"""Packs each order of the subscription `packing`. Start several workers to share the orders."""

import http.client
import sys
import time

from api import post

SUBSCRIPTION = "/v1/subscriptions/packing"


def pack_next_orders() -> None:
    for message in post("worker.token", f"{SUBSCRIPTION}:pull", {"wait": "20s", "max_messages": 10})["messages"]:
        order = message["record"]["value"]
        print(f"packed order {order['id']}: {order['item']} for {order['customer']}", flush=True)
        # Acknowledge after the work, so that a crash causes a redelivery instead of a loss.
        post("worker.token", f"{SUBSCRIPTION}:ack", {"ack": [message["ack_id"]]})


if __name__ == "__main__":
    while True:
        try:
            pack_next_orders()
        except (OSError, http.client.HTTPException) as error:
            print(f"retrying: {error}", file=sys.stderr)
            time.sleep(1)
