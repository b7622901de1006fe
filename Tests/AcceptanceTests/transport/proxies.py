"""Runs nginx, HAProxy and Caddy on loopback with the configurations in docs/reverse-proxy.md."""

import contextlib
import os
import pathlib
import re
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Iterator

from support.polling import until
from support.server import ROOT, free_port, release

from .channel import Endpoint

PAGE = ROOT / "docs/reverse-proxy.md"
USER, PASSWORD = "reader", "example-password"
PUBLIC_HOST = "streams.example.org"
"""Sent as the Host header and never resolved. Millrace rejects this name unless the proxy replaces it."""

_NGINX_MAIN = """
daemon off;
master_process off;
pid nginx.pid;
error_log stderr;
events {{}}
http {{
  access_log off;
  client_body_temp_path body;
  proxy_temp_path proxy;
  fastcgi_temp_path fastcgi;
  scgi_temp_path scgi;
  uwsgi_temp_path uwsgi;
  {site}
}}
"""
_CADDY_GLOBAL_OPTIONS = """{
  admin off
  auto_https off
  servers {
    protocols h1 h2c
  }
}
"""


def documented_configuration(name: str) -> str:
    """Returns the block that follows `<!-- proxy: NAME -->` on the page.

    `nginx-defaults` is the nginx block with only the body size changed: nginx then buffers requests and uses HTTP/1.0
    upstream. `nginx-h2` is the nginx block with an HTTP/2 listener, which nginx cannot share with cleartext HTTP/1.1.
    """
    if name == "nginx-defaults":
        return _substitute(documented_configuration("nginx"), r".*proxy_(http_version|request_buffering).*\n", "")
    if name == "nginx-h2":
        return _substitute(documented_configuration("nginx"), r"(listen \S+);", r"\1 http2;")
    blocks = dict(re.findall(r"<!-- proxy: (\S+) -->\n```\w+\n(.*?)```", PAGE.read_text(encoding="utf-8"), re.S))
    return blocks[name]


@contextlib.contextmanager
def running_proxy(name: str, upstream_port: int) -> Iterator[Endpoint]:
    """Runs one proxy as a single foreground process whose files are all in a temporary directory."""
    with contextlib.ExitStack() as cleanup:
        directory = pathlib.Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="millrace-proxy-")))
        port = free_port()
        cleanup.callback(release, port)
        site = documented_configuration(name)
        assert re.search(r"^\s*(listen|bind) 127\.0\.0\.1\b", site, re.M), f"{name} must listen on loopback only"
        site = _substitute(_substitute(site, r":8080\b", f":{port}"), r":8420\b", f":{upstream_port}")
        command = _prepare(name.partition("-")[0], site, directory)
        # The proxy inherits stdout and stderr, so pytest shows its log when a test fails.
        process = subprocess.Popen(command, cwd=directory, stdin=subprocess.DEVNULL, env={"HOME": str(directory)})
        cleanup.callback(process.wait)
        cleanup.callback(process.kill)
        until(lambda: process.poll() is not None or _is_listening(port))
        assert process.poll() is None, f"{name} exited with status {process.returncode}"
        yield Endpoint(port, host_header=PUBLIC_HOST)


def _prepare(program: str, site: str, directory: pathlib.Path) -> list[str]:
    """Writes the program's configuration and returns its command line."""
    executable = shutil.which(program, path=f"{os.environ['PATH']}:/usr/sbin")
    assert executable, f"{program} is not installed. Install the Debian package {program}."
    path = directory / "proxy.conf"
    if program == "nginx":
        (directory / "millrace.htpasswd").write_text(f"{USER}:{{PLAIN}}{PASSWORD}\n")
        path.write_text(_NGINX_MAIN.format(site=site.replace("/etc/nginx", str(directory))))
        return [executable, "-p", str(directory), "-c", str(path)]
    if program == "haproxy":
        path.write_text(site)
        # Without -n, HAProxy sizes its tables for the process's file descriptor limit.
        return [executable, "-db", "-n", "500", "-f", str(path)]
    path.write_text(_CADDY_GLOBAL_OPTIONS + site)
    return [executable, "run", "--adapter", "caddyfile", "--config", str(path)]


def _substitute(text: str, pattern: str, replacement: str) -> str:
    text, count = re.subn(pattern, replacement, text)
    assert count, f"the configuration in {PAGE.name} does not match {pattern}"
    return text


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
