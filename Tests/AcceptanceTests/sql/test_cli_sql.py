"""`millrace sql`: output formats, errors and the interactive prompt."""

import contextlib
import re
import signal

import pytest

from support.cli import Cli
from support.query_api import wait_for


@pytest.fixture
def cli(server, tmp_path):
    return Cli(tmp_path, server)


@pytest.fixture
def select(server, stream):
    server.append(stream, '{"n":12345678901234567890123,"t":"=a,\\u001b[2J"}', raw=True)
    server.append(stream, {"n": -5})
    return f'SELECT n, t FROM "{stream}"'


def test_rows_are_printed_as_json_lines_csv_or_a_table(cli, select):
    assert cli.run("sql", select).output == '{"n":12345678901234567890123,"t":"=a,\\u001b[2J"}\n{"n":-5,"t":null}\n'
    assert cli.run("sql", "--csv", given=select).output == 'n,t\n12345678901234567890123,"\'=a,\x1b[2J"\n-5,\n'
    assert cli.run("sql", "--table", select).output.splitlines() == [
        "                      n  t", "12345678901234567890123  =a,\\u{1b}[2J", "                     -5  NULL"]


def test_a_refusal_names_the_refresh_flag_and_show_lists_stages(cli, server, stream, name):
    server.append_lines(stream, [{"n": 1}, {"n": 3}, {"n": 3}])
    median = f'SELECT median(n) AS n FROM "{stream}"'
    assert "add --refresh 10s" in cli.run("views", "create", name, median, code=1).error
    assert cli.run("sql", "--refresh", "10s", median).output.startswith('{"n":3')
    assert '"incremental":false' in cli.run("views", "create", name, median, "--refresh", "10s", "--json").output
    staged = f'SELECT count(*) AS n FROM (SELECT n FROM "{stream}" GROUP BY n)'
    cli.run("views", "change", name, "--sql", staged, "--refresh", "never", "--rebuild")
    wait_for(server, f"/v1/views/{name}", lambda view: view["incremental"] and "stages" in view)
    assert cli.run("views", "rows", name, "--fresh").output == '{"n":2}\n'
    with contextlib.closing(cli.terminal("views", "show", name)) as terminal:
        assert re.search(r"Stage 1\S*\s+2 rows\s.*GROUP BY", terminal.read("every field"), re.DOTALL)
    server.request("DELETE", f"/v1/views/{name}")


def test_parameters_keep_json_types(cli):
    done = cli.run("sql", "SELECT :a AS a, :b AS b, :c AS c", "--param", "a=7", "--param", "b=007", "--param", 'c="7"')
    assert done.output == '{"a":7,"b":"007","c":"7"}\n'


def test_errors_and_warnings_go_to_standard_error(cli, select):
    done = cli.run("sql", "SELECT 1 FRM x y", code=1)
    assert done.output == "" and "  SELECT 1 FRM x y\n" in done.error and "^" in done.error
    assert "warning: The field nope" in cli.run("sql", select + " WHERE nope IS NULL").error
    failing = ("WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 9000) "
               "SELECT abs(-9223372036854775807 - (i = 9000)), printf('%40d', i) FROM n")
    assert "overflow" in cli.run("sql", failing, code=1).error


def test_the_prompt_continues_after_errors_and_ctrl_c(cli, select):
    with contextlib.closing(cli.terminal("sql")) as terminal:
        terminal.read("sql> ")
        terminal.type("SELECT nope(1);\n")
        terminal.read("error: ")
        terminal.type("WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n;\n")
        terminal.read("scanned 0 records")
        terminal.process.send_signal(signal.SIGINT)
        terminal.read("interrupted")
        terminal.type("SELECT upper('a;é'\n|| 'z') AS t; -- done\n")
        terminal.read("A;ÉZ")
        terminal.type(".quit\n")
        assert terminal.end() == 0
