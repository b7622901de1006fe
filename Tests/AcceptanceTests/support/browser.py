"""Drives headless Chromium through Playwright, which is imported only when a browser starts."""

import asyncio
import contextlib
import shutil

from support.polling import until

PROGRAMS = ("chromium-headless-shell", "chrome-headless-shell", "chromium", "chromium-browser", "google-chrome")
"""In order of preference. The headless shell omits the user interface, which costs more CPU than the tested pages."""
CLOSED = 2
"""The `readyState` of an EventSource that will not reconnect."""


def launch(playwright):
    """Starts a browser that can reach only this machine. `console.test` is loopback, but not a secure context."""
    program = next(filter(None, map(shutil.which, PROGRAMS)), None)
    if program is None:
        raise FileNotFoundError(f"No browser was found on PATH. Install one of: {', '.join(PROGRAMS)}.")
    rules = "MAP console.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost"
    return playwright.chromium.launch(
        executable_path=program, args=["--disable-gpu", "--no-proxy-server", f"--host-resolver-rules={rules}"])


class SharedBrowser:
    """A browser that stays open between tests.

    Playwright leaves its event loop registered as the thread's running loop, which would make `asyncio.run` fail in
    other tests. The loop is therefore registered only inside `use`.
    """

    def __init__(self):
        from playwright.sync_api import sync_playwright

        with contextlib.ExitStack() as stack:
            playwright = stack.enter_context(sync_playwright())
            self._browser = stack.enter_context(contextlib.closing(launch(playwright)))
            self._loop = asyncio.get_running_loop()
            self._cleanup = stack.pop_all()
        asyncio._set_running_loop(None)

    @contextlib.contextmanager
    def use(self):
        """Yields Playwright's `Browser`."""
        asyncio._set_running_loop(self._loop)
        try:
            yield self._browser
        finally:
            asyncio._set_running_loop(None)

    def close(self):
        with self.use():
            self._cleanup.close()


class Tab:
    """A page with its own cookies. `requests` lists the headers it sent, and `responses` lists (URL, status) pairs."""

    def __init__(self, browser):
        self._context = browser.new_context()
        self._page = self._context.new_page()
        self.requests, self.responses = [], []
        # Playwright's `Request.headers` omits Last-Event-ID, so the traffic is recorded from DevTools events.
        network = self._context.new_cdp_session(self._page)
        network.on("Network.requestWillBeSentExtraInfo", self._on_request)
        network.on("Network.responseReceived", self._on_response)
        network.send("Network.enable")

    def _on_request(self, event):
        self.requests.append({name.lower(): value for name, value in event["headers"].items()})

    def _on_response(self, event):
        self.responses.append((event["response"]["url"], event["response"]["status"]))

    def open(self, url):
        self._page.goto(url)

    def add_script(self, **source):
        """Loads a script, which Playwright's arguments `path`, `content` and `type` describe."""
        self._page.add_script_tag(**source)

    def evaluate(self, expression):
        """Returns the value of a JavaScript expression, and awaits it if it is a promise."""
        return self._page.evaluate(expression)

    def wait(self, expression, seconds=30):
        """Returns the value of a JavaScript expression once it is true."""
        return until(lambda: self.evaluate(expression), expression, seconds=seconds, interval=0.03)

    def close(self):
        self._context.close()
