"""A node that lacks the JWT settings of its cluster still requires authentication."""

from asking import until
from pooled import NodeClient, new_cluster, restart
from support.signers import AUDIENCE, Signer
from support.tokens import bearer


def test_a_node_without_the_jwt_settings_rejects_all_requests(tmp_path):
    signer = Signer("HS256")
    (tmp_path / "secret").write_text(signer.key)
    headers = bearer(signer.sign("streams:read:*", lasts=3600))
    with new_cluster(nodes=2) as cluster:
        configured, bare = cluster.nodes
        configured.settings = ["--jwt-secret", str(tmp_path / "secret"), "--jwt-audience", AUDIENCE]
        cluster.start()
        until(lambda: NodeClient(configured).get("/v1/streams", headers=headers).status == 200, "the JWT is accepted")
        until(lambda: NodeClient(bare).get("/v1/streams").status == 401, "the other node requires authentication")
        # The requirement is in the store, so it applies from the first request, even if no node has the settings.
        configured.settings = []
        restart(cluster, *cluster.nodes)
        for node in cluster.nodes:
            assert [NodeClient(node).get("/v1/streams", headers=one).status for one in ({}, headers)] == [401, 401]
