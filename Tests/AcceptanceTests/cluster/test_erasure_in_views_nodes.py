"""A default erasure that one node receives reaches the views over tables that the other nodes run."""

import random

from asking import is_whole, until
from nodes import AnyNode
from pooled import new_cluster
from support.erased_stream import AT_ONCE
from support.erased_views import Shop
from support.server import drawn_seed


def test_no_node_serves_or_stores_an_erased_user():
    with new_cluster(*AT_ONCE, nodes=3) as cluster:
        cluster.start()
        until(lambda: is_whole(cluster), "all nodes serve")
        shop = Shop(AnyNode(cluster), random.Random(drawn_seed()), ["detail", "buyers", "cities", "spend"])
        shop.mirror(["spend"])
        shop.write_users(["bob", "cy", "ann"])
        shop.write_orders(["ann", "bob", "ann", "cy"])
        shop.check_rows()
        shop.check_mirrors()
        shop.write_users(["ann"])
        shop.check_rows()
        erasure = shop.erase("ann")
        for _ in cluster.nodes:
            shop.check_reads()
        shop.check_rows()
        shop.check_removed(erasure, [daemon.data for daemon in (*cluster.nodes, *cluster.servers)])
