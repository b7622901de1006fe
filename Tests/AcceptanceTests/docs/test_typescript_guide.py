"""Runs the TypeScript guide outside the checkout, with the client installed from `npm pack`."""

import base64
import contextlib
import hmac
import pathlib
import re
import subprocess
import time

import pytest

from page_runner import TYPESCRIPT, blocks, run_page
from page_setups import node_environment, server_first
from support.server import BINARY, PATIENCE

pytestmark = [pytest.mark.single, pytest.mark.tools("npm", "tsc")]
DEBIAN_MODULES = pathlib.Path("/usr/share/nodejs")
GUIDE = TYPESCRIPT.read_text(encoding="utf-8")


def compile_example(directory, server):
    """Type-checks the guide's TypeScript examples against the installed package, and returns them as one module."""
    (directory / "node_modules/@types").mkdir()
    (directory / "node_modules/@types/react").symlink_to(DEBIAN_MODULES / "@types/react")
    source = "".join(re.findall(r"^```tsx?\n(.*?)^```$", GUIDE, re.M | re.S))
    misuse = "// @ts-expect-error\nconst misspelled = () => scores.getSnapshot().rows.get('ada')?.score;\n"
    (directory / "example.tsx").write_text(source + misuse)
    subprocess.run(
        ["tsc", "--strict", "--jsx", "react", "--target", "es2022", "--moduleResolution", "node",
         "--allowSyntheticDefaultImports", "--skipLibCheck", "example.tsx"], cwd=directory, check=True)
    # Debian's React is not an ES module, so the page loads it as a global variable.
    module = re.sub(r'import React, (.*) from "react"', r"const \1 = React", (directory / "example.js").read_text())
    return module.replace('from "millrace"', f'from "http://localhost:{server.port}/millrace.js"')


def test_the_examples_work_in_node_and_in_a_browser(page, tmp_path):
    environment = node_environment(tmp_path)

    def check(server, ports, directory, environment):
        installed = {path.name for path in pathlib.Path(directory, "node_modules/millrace").iterdir()}
        assert installed == {"README.md", "millrace.d.ts", "millrace.js", "package.json"}
        page.open(f"http://localhost:{ports['9003']}")
        page.wait("document.querySelector('output').textContent === '5 points (live)'", PATIENCE)

        page.add_script(path=DEBIAN_MODULES / "react/umd/react.development.js")
        page.add_script(path=DEBIAN_MODULES / "react-dom/umd/react-dom.development.js")
        page.add_script(type="module", content=compile_example(pathlib.Path(directory), server) + """
          const root = ReactDOM.createRoot(document.body.appendChild(document.createElement("div")));
          root.render(React.createElement(React.StrictMode, null, React.createElement(Scores)));
          window.receive = receive;""")
        page.wait("document.querySelector('ul.live')?.textContent === 'ada: 5'", PATIENCE)
        subprocess.run(["curl", "-fsS", f"localhost:{server.port}/v1/streams/goals/records", "--json",
                        '{"player":"ada","points":1}'], check=True)
        page.wait("document.querySelector('ul.live')?.textContent === 'ada: 6'", PATIENCE)

        key, timestamp = bytes(24), int(time.time())
        signature = base64.b64encode(hmac.digest(key, f"a.{timestamp}.{{}}".encode(), "sha256")).decode()
        headers = {"webhook-id": "a", "webhook-timestamp": str(timestamp), "webhook-signature": f"v1,{signature}"}
        for body, status in (("{}", 204), ("[]", 401)):
            request = f"new Request('/', {{ method: 'POST', headers: {headers}, body: '{body}' }})"
            secret = f"whsec_{base64.b64encode(key).decode()}"
            assert page.evaluate(f"receive({request}, '{secret}').then(response => response.status)") == status

    steps = server_first([block for block in blocks(GUIDE) if block.is_run])
    with contextlib.closing(run_page(steps, 1, str(BINARY), environment, check)) as faults:
        for block, fault in faults:
            pytest.fail(f"line {block.line}: {fault}")
