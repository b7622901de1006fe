"""Downloads a file over HTTP, with limits on its size and on the time that it takes."""
from __future__ import annotations

import gzip
import http.client
import io
import os
import threading
import urllib.error
import urllib.parse
import urllib.request
import zlib
from typing import Any

from .console import InstallError

SECONDS_MAX = 120
SILENT_SECONDS_MAX = 20
HINT = "Check the network and https_proxy, or set another registry with --registry or MILLRACE_CONNECTOR_REGISTRY."


class SafeRedirects(urllib.request.HTTPRedirectHandler):
    """Follows redirects, except from HTTPS to HTTP and to other protocols."""

    def redirect_request(self, req: urllib.request.Request, fp: Any, code: int, msg: str, headers: Any,
                         newurl: str) -> urllib.request.Request | None:
        fp.close()  # urllib would otherwise read the redirect's body without a limit
        if urllib.parse.urlsplit(newurl).scheme not in ("https", req.type):
            raise ValueError(f"the server redirects to the insecure address {newurl!r}")
        return super().redirect_request(req, fp, code, msg, headers, newurl)


class Download:
    """A download that starts at once, in a thread that does not keep the process alive."""

    def __init__(self, url: str, bytes_max: int) -> None:
        self.url = url
        self._bytes_max = bytes_max
        self._content: bytes | None = None
        self._failure: str | None = None
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def result(self, seconds_max: float = SECONDS_MAX) -> bytes | None:
        """Returns the content, or None for the status 404. Raises InstallError for any other failure."""
        self._thread.join(seconds_max)
        failure = f"it took more than {seconds_max} seconds" if self._thread.is_alive() else self._failure
        if failure:
            raise InstallError(f"cannot download {self.url}: {failure}", HINT, os.EX_UNAVAILABLE)
        return self._content

    def _run(self) -> None:
        try:
            self._content = self._read()
        except urllib.error.HTTPError as error:
            if error.code != http.HTTPStatus.NOT_FOUND:
                self._failure = f"the server responded with the status {error.code}"
        except urllib.error.URLError as error:
            self._failure = str(error.reason)
        except http.client.HTTPException:
            self._failure = "the response is incomplete or is not valid HTTP"
        except (OSError, ValueError, EOFError, zlib.error) as error:
            self._failure = str(error) or type(error).__name__

    def _read(self) -> bytes:
        request = urllib.request.Request(self.url, headers={"User-Agent": "Millrace", "Accept-Encoding": "gzip"})
        with urllib.request.build_opener(SafeRedirects).open(request, timeout=SILENT_SECONDS_MAX) as response:
            content = self._read_limited(response)
            if response.length:
                raise http.client.IncompleteRead(content)
            if response.headers["Content-Encoding"] == "gzip":
                return self._read_limited(gzip.GzipFile(fileobj=io.BytesIO(content)))
            return content

    def _read_limited(self, file: io.BufferedIOBase) -> bytes:
        content = file.read(self._bytes_max + 1)
        if len(content) > self._bytes_max:
            raise ValueError(f"the file is larger than the limit of {self._bytes_max} bytes")
        return content
