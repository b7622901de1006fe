"""`millrace sql`: output formats, errors and the interactive prompt."""

import contextlib
import signal

import pytest

from support.cli import Cli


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
        terminal.read("A;éZ")
        terminal.type(".quit\n")
        assert terminal.end() == 0
