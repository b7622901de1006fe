"""`make lint` finds defects in new files and ignores exempt ones."""

import shutil
import subprocess

import pytest

import lint

pytestmark = pytest.mark.tools("shellcheck")
UNUSED_IMPORT = "import os\n"
UNTYPED = "def double(number):\n    return 2 * number\n"
UNQUOTED = "#!/bin/sh\nls $1\n"


@pytest.mark.parametrize("name, source, exempt, failure", [
    ("scripts/new.py", UNUSED_IMPORT, "", "ruff"),
    ("Tests/test_new.py", UNUSED_IMPORT, "", "ruff"),
    ("scripts/new.py", UNTYPED, "", "mypy"),
    ("Tests/test_new.py", UNTYPED, "", None),
    ("scripts/new.sh", UNQUOTED, "", "shellcheck"),
    ("scripts/new", UNQUOTED, "", "shellcheck"),
    ("scripts/old.py", UNUSED_IMPORT + UNTYPED, "scripts/old.py", None),
    ("scripts/new.py", "", "scripts/deleted.py", "exemption list"),
], ids=lambda value: repr(value)[:24])
def test_each_file_gets_the_right_linters(tmp_path, capfd, name, source, exempt, failure):
    subprocess.run(["git", "init", "--quiet", tmp_path], check=True)
    for settings in ("ruff.toml", "mypy.ini"):
        shutil.copy(lint.ROOT / settings, tmp_path)
    for path, text in ((name, source), (lint.EXEMPTIONS, exempt)):
        (tmp_path / path).parent.mkdir(exist_ok=True)
        (tmp_path / path).write_text(text)
    assert lint.lint(tmp_path) == (1 if failure else 0)
    assert (f"lint: failed ({failure})" if failure else "lint: passed") in capfd.readouterr().out


@pytest.mark.tools("tsc", "eslint")
def test_the_console_is_type_checked_and_linted(tmp_path, capfd):
    subprocess.run(["git", "init", "--quiet", tmp_path], check=True)
    for folder in (f"{lint.CONSOLE}/pages", "scripts"):
        (tmp_path / folder).mkdir(parents=True)
    for settings in ("tsconfig.json", ".eslintrc.json"):
        shutil.copy(lint.ROOT / lint.CONSOLE / settings, tmp_path / lint.CONSOLE)
    (tmp_path / lint.EXEMPTIONS).touch()
    source = "export const show = text => (document.body.innerHTML = text);"
    (tmp_path / lint.CONSOLE / "pages/new.js").write_text(source)
    assert lint.lint(tmp_path) == 1
    output = capfd.readouterr().out
    assert "implicitly has an 'any' type" in output and "Build elements with h()" in output


@pytest.mark.tools("tsc", "eslint")
def test_outdated_declarations_of_the_typescript_client_are_reported(tmp_path, capfd):
    subprocess.run(["git", "init", "--quiet", tmp_path], check=True)
    client = tmp_path / lint.TYPESCRIPT_CLIENT
    for folder in (client, tmp_path / "scripts"):
        folder.mkdir(parents=True)
    for settings in ("tsconfig.json", ".eslintrc.json"):
        shutil.copy(lint.ROOT / lint.TYPESCRIPT_CLIENT / settings, client)
    (tmp_path / lint.EXEMPTIONS).touch()
    (client / "millrace.js").write_text("export const added = 1;\n")
    (client / "millrace.d.ts").write_text("export {};\n")
    assert lint.lint(tmp_path) == 1
    output = capfd.readouterr().out
    assert "+export const added: 1;" in output and "lint: failed (diff)" in output
