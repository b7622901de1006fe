"""Drives the web console in Chromium through Playwright."""

import os
import pathlib
import urllib.parse

TIMEOUT_MS = 1000 * int(os.environ.get("CONSOLE_TIMEOUT_SECONDS", "30"))
DESKTOP = {"width": 1280, "height": 800}
PHONE = {"width": 390, "height": 844}
CAPTURE_POINTER = """addEventListener("pointerdown", event =>
  event.target.closest?.("a, button, summary")?.setPointerCapture(event.pointerId), true)"""
"""Playwright checks a click's target only at the press. Content that loads before the release can move the target."""


def expect(actual, message=None):
    """Calls Playwright's `expect`. The late import lets pytest collect these tests where Playwright is missing."""
    from playwright import sync_api

    sync_api.expect.set_options(timeout=TIMEOUT_MS)
    return sync_api.expect(actual, message)


class Console:
    """One tab with its own cookies. `page` is the Playwright page, and `errors` lists what the browser reported."""

    def __init__(self, browser, **options):
        self.context = browser.new_context(**{
            "viewport": DESKTOP, "timezone_id": "Europe/Berlin", "locale": "en-US", "reduced_motion": "reduce",
            "permissions": ["clipboard-read", "clipboard-write"], **options})
        self.context.set_default_timeout(TIMEOUT_MS)
        self.context.add_init_script(CAPTURE_POINTER)
        self.page = self.context.new_page()
        self.errors = []
        self.page.on("pageerror", lambda error: self.errors.append(error.stack or error.message))
        self.page.on("console", self._on_message)

    def _on_message(self, message):
        # Chromium logs every failed request. The console handles those of the API, but not a missing file of its own.
        is_request = message.text.startswith("Failed to load resource")
        is_asset = urllib.parse.urlsplit(message.location.get("url", "")).path.startswith("/console/assets/")
        if message.type == "error" and (not is_request or (is_asset and "404" in message.text)):
            self.errors.append(f"{message.text} ({message.location.get('url')})")

    def open(self, server, path="/console", token=None):
        """Opens a page of `server`, which is a URL or has one in `url`, and signs in if `token` is given."""
        self.page.goto(getattr(server, "url", server) + path)
        if token:
            self.sign_in(token)
        return self.page

    def sign_in(self, token):
        self.page.get_by_label("Token", exact=True).fill(token)
        self.click("Sign in")
        expect(self.page.get_by_role("heading", name="Sign in to Millrace")).to_be_hidden()

    @property
    def dialog(self):
        return self.page.locator("dialog[open]").last

    @property
    def front(self):
        """The open dialog, or else the page. Each use of a locator selects between them again."""
        return self.page.locator("dialog[open], body:not(:has(dialog[open], main[inert]))").last

    def click(self, name):
        """Clicks the button or link with exactly this name."""
        front = self.front
        front.get_by_role("button", name=name, exact=True).or_(
            front.get_by_role("link", name=name, exact=True)).first.click()

    def choose(self, name):
        """Opens the "More" menu of the page, and clicks the action with exactly this name."""
        menu = self.front.locator(".action-menu")
        menu.get_by_text("More").click()
        menu.get_by_role("button", name=name, exact=True).click()

    def fill(self, fields):
        """Sets form controls by their labels."""
        for label, value in fields.items():
            # While a dialog is loading, a hidden control of the page can have the same label.
            control = self.front.get_by_label(label, exact=True).filter(visible=True)
            if isinstance(value, bool):
                control.set_checked(value)
                continue
            kind = control.evaluate("control => control.closest('.sql-editor') ? 'EDITOR' : control.tagName")
            if kind == "SELECT":
                control.select_option(value)
            elif kind == "EDITOR":
                self.page.locator(".CodeMirror").evaluate(
                    "({CodeMirror: editor}, text) => { editor.setValue(text); editor.focus(); }", value)
            else:
                control.fill(value)

    def see(self, text):
        """Waits until the text is visible."""
        expect(self.page.get_by_text(text).locator("visible=true").first).to_be_visible()

    def expect_statement(self, sql):
        """Waits until the SQL editor shows this text."""
        expect(self.page.locator(".CodeMirror-code .CodeMirror-line")).to_have_text(sql.split("\n"))

    def rows(self, table):
        """The data rows of the table with this label."""
        return self.page.locator(f'table[aria-label="{table}"] > tbody > tr[data-key^="row "]')

    def copied(self, name="Copy as curl", within=None):
        """Clicks a button and returns what it put on the clipboard."""
        button = (within or self.front).get_by_role("button", name=name).first
        button.click()
        expect(button.locator(".copied").last).to_be_visible()
        return self.page.evaluate("navigator.clipboard.readText()")

    def check_accessibility(self):
        """Fails if axe-core finds a serious or critical violation. Costs about half a second of CPU."""
        from axe_playwright_python.base import AXE_SCRIPT

        if not self.page.evaluate("'axe' in window"):
            self.page.evaluate(AXE_SCRIPT)
        violations = self.page.evaluate(
            "axe.run({resultTypes: ['violations'], preload: false}).then(result => result.violations)")
        serious = [
            (violation["id"], node["html"][:200], node["failureSummary"])
            for violation in violations if violation["impact"] in ("serious", "critical")
            for node in violation["nodes"][:3]]
        assert not serious, serious

    def check_fits(self):
        """Fails if the page scrolls sideways."""
        assert self.page.evaluate("document.documentElement.scrollWidth <= document.documentElement.clientWidth")

    def screenshot(self, name):
        """If CONSOLE_SCREENSHOTS names a folder, saves the page there for a desktop, in dark, and for a phone."""
        if not (folder := os.environ.get("CONSOLE_SCREENSHOTS")):
            return
        before = self.page.viewport_size
        variants = [("dark", DESKTOP, "dark"), ("phone", PHONE, "light"), ("light", DESKTOP, "light")]
        for variant, size, scheme in variants:
            self.page.set_viewport_size(size)
            self.page.emulate_media(color_scheme=scheme)
            self.page.screenshot(path=pathlib.Path(folder) / f"{name}-{variant}.png")
        self.page.set_viewport_size(before)

    def close(self):
        self.context.close()
