"""Follows docs/tutorial.md, and checks the application of examples/shop in a browser."""

import contextlib
import pathlib
import re
import subprocess
import urllib.error
import urllib.request

import pytest

from page_runner import TUTORIAL, blocks, reader_environment, run_page
from page_setups import share_exports
from support.polling import until
from support.server import BINARY, PATIENCE

pytestmark = pytest.mark.single


def test_the_tutorial_builds_an_application_that_survives_a_crash(page, tmp_path):
    steps = [block for block in blocks(TUTORIAL.read_text(encoding="utf-8")) if block.is_run]
    exports = share_exports(steps)

    def wait_for_table(text):
        cells = "[...document.querySelectorAll('td')].map(cell => cell.textContent).join(' ')"
        page.wait(f"{cells} === '{text}'", PATIENCE)

    def check(server, ports, directory, environment):
        def logged(name):
            return {int(number) for number in re.findall(r"order (\d+)", pathlib.Path(directory, name).read_text())}

        url = f"http://localhost:{ports['9000']}"
        page.open(f"{url}/?customer=bob")
        wait_for_table("samovar 1 180.00 teapot 1 25.00 cup 1 6.00")
        page.open(f"{url}/?customer=ada")
        wait_for_table("kettle 1 42.00 teapot 1 25.00 cup 1 6.00")
        server.process.kill()
        server.process.wait()
        server.start()
        server.wait_until_ready()
        subprocess.run(["python3", "checkout.py", "9", "ada", "cup", "600"], cwd=directory, env=environment, check=True)
        wait_for_table("kettle 1 42.00 teapot 1 25.00 cup 2 12.00")
        until(lambda: logged("worker.log") == set(range(1, 10)))
        with pytest.raises(urllib.error.HTTPError, match="401"):
            urllib.request.urlopen(f"{url}/large-orders", b'{"id":10,"customer":"eve"}', PATIENCE)
        assert logged("app.log") == {8}

        def shell(command):
            return subprocess.run(
                ["bash", "-c", exports + command], cwd=directory, env=environment, text=True, capture_output=True)

        shell("millrace subscriptions test large-orders").check_returncode()
        shell("""echo '{"item":"cup"}' | millrace append orders""").check_returncode()
        # Repeating step 3 loses the secret, and the error names the command that repairs it.
        error = shell(next(step.code for step in steps if "inboxes create" in step.code)).stderr
        assert '"appended":1' in shell(error.rpartition("run: ")[2] + "python3 checkout.py 11 eve cup 600").stdout
        # Repeating step 6 saves a masked secret, which must not be decoded to an empty key.
        pathlib.Path(directory, "webhook.json").write_text('{"delivery":{"secret":"****"}}')
        with pytest.raises(ConnectionError):
            urllib.request.urlopen(f"{url}/large-orders", b"", PATIENCE)
        repair = re.findall(r"run: (millrace subscriptions .*)", pathlib.Path(directory, "app.log").read_text())[-1]
        shell(f"{repair} && python3 checkout.py 12 bob samovar 18000").check_returncode()
        until(lambda: 12 in logged("app.log"))
        until(lambda: 12 in logged("worker.log"))
        assert "rejected an invalid order" in pathlib.Path(directory, "worker.log").read_text()

    with contextlib.closing(run_page(steps, 1, str(BINARY), reader_environment(tmp_path), check)) as faults:
        for block, fault in faults:
            pytest.fail(f"line {block.line}: {fault}")
