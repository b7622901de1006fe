"""A test server whose requests carry a bearer token by default."""

from support.server import Server


class TokenServer(Server):
    """Adds `token` to every request that has no Authorization header of its own."""

    def __init__(self, *arguments, token: str | None, **options):
        super().__init__(*arguments, **options)
        self.default_headers = {"Authorization": f"Bearer {token}"} if token else {}

    def request(self, method, path, body=None, headers=None, **options):
        return super().request(method, path, body, {**self.default_headers, **(headers or {})}, **options)
