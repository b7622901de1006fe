"""The manual page, from what the command says of itself (ArgumentParser's --experimental-dump-help)."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Any

EVERYWHERE = {"help", "version"}
"""Flags that each command has; told once."""


def manual_page(told: dict[str, Any], version: str, made: int) -> str:
    """A page for man(7), of all commands."""
    root = told["command"]
    name = root["commandName"]
    lines = [
        f'.TH {name.upper()} 1 "{time.strftime("%Y-%m-%d", time.gmtime(made))}" "{name} {version}"',
        # Names are not to be broken.
        ".nh", ".ad l",
        ".SH NAME", rf"{name} \- {text(root['abstract'].rstrip('.'))}",
        ".SH SYNOPSIS", rf".B {name}", r"\fICOMMAND\fR [\fIOPTION\fR]...",
        *described(root),
        ".PP", r"Run any command with \fB\-\-help\fR to see its arguments and options.",
        ".SH COMMANDS",
    ]
    for command in shown(root.get("subcommands", [])):
        lines += section(command, name)
    lines += [
        ".SH FILES",
        ".TP", ".I /etc/millrace/millrace.json", "The configuration file of the systemd service.",
        ".TP", ".I /var/lib/millrace", "The data directory of the systemd service.",
        ".SH SEE ALSO", r"A running server serves its HTTP API reference at http://127.0.0.1:8420/docs.",
    ]
    return "\n".join(lines) + "\n"


def section(command: dict[str, Any], above: str) -> Iterator[str]:
    name = f"{above} {command['commandName']}"
    if name.endswith(" help"):
        return
    arguments = [one for one in shown(command.get("arguments", [])) if one["valueName"] not in EVERYWHERE]
    places = " ".join(rf"\fI{text(one['valueName'])}\fR" for one in arguments if one["kind"] == "positional")
    yield f'.SS "{text(name)}"'
    if places:
        yield rf"\fB{text(name)}\fR {places}"
        yield ".PP"
    yield text(command.get("abstract", ""))
    yield from described(command)
    names = {name["name"] for one in arguments for name in one.get("names", [])}
    for one in arguments:
        # What a switch turns off is told with it.
        if one["kind"] == "flag" and (name := one["names"][-1]["name"]).startswith("no-") and name[3:] in names:
            continue
        yield ".TP"
        yield spelling(one)
        default = f" [{one['defaultValue']}]" if one.get("defaultValue") else ""
        yield text(one.get("abstract", "") + default) or r"\&"
    for below in shown(command.get("subcommands", [])):
        yield from section(below, name)


def described(command: dict[str, Any]) -> Iterator[str]:
    """Its longer description; what is indented there is an example, and stays as it is."""
    after = ".PP"
    for line in (command.get("discussion") or "").strip("\n").split("\n"):
        if not line.strip():
            after = ".PP"
        elif line.startswith(" "):
            yield from (after, ".nf", text(line), ".fi")
            after = ".br"
        else:
            yield from (after, text(line))
            after = ".br"


def spelling(argument: dict[str, Any]) -> str:
    value = rf"\fI{text(argument['valueName'])}\fR"
    if argument["kind"] == "positional":
        return value
    names = [("--" if one["kind"] == "long" else "-") + one["name"] for one in argument["names"]]
    said = ", ".join(rf"\fB{text(name)}\fR" for name in names)
    return f"{said} {value}" if argument["kind"] == "option" else said


def shown(several: list[dict[str, Any]]) -> list[dict[str, Any]]:
    return [one for one in several if one.get("shouldDisplay", True)]


def text(words: str) -> str:
    """Words as they are, where groff would take some for its own."""
    words = words.replace("\\", r"\e").replace("-", r"\-")
    return r"\&" + words if words.startswith((".", "'")) else words
