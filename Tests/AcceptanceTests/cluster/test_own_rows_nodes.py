"""Each customer reads only their own rows, through any node of a cluster."""

import contextlib

from nodes import AnyNode
from support.own_rows import Authorized, Shop
from support.server import drawn_seed


def test_readers_resume_on_other_nodes_and_learn_no_other_rows(guarded):
    admin = Authorized(AnyNode(guarded), guarded.root)
    with contextlib.closing(Shop(admin, drawn_seed(), reader_count=9)) as shop:
        shop.run(8)
