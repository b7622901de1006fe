"""Imitates a payment provider, which reports an order in a signed webhook."""

import argparse
import base64
import hmac
import json
import sys
import time
import urllib.error
import urllib.request

from api import URL, signing_key

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("id", type=int)
parser.add_argument("customer")
parser.add_argument("item")
parser.add_argument("cents", type=int)
order = vars(parser.parse_args())

key = signing_key("inbox.json", "inboxes rotate checkout")
delivery_id, now, body = f"order-{order['id']}", str(int(time.time())), json.dumps(order)
signature = base64.b64encode(hmac.digest(key, f"{delivery_id}.{now}.{body}".encode(), "sha256")).decode()
request = urllib.request.Request(f"{URL}/hooks/checkout", body.encode(), {
    "Content-Type": "application/json", "webhook-id": delivery_id, "webhook-timestamp": now,
    "webhook-signature": f"v1,{signature}"})
try:
    with urllib.request.urlopen(request, timeout=60) as response:
        print(response.read().decode().strip())
except urllib.error.HTTPError as error:
    sys.exit(f"{error}: {error.read().decode().strip()}")
