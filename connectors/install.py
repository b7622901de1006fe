"""Implements `millrace connectors install`, with only the standard library of Python 3.9 or later.

Every installation builds a new virtual environment. Replacing the type file is the only step that the server sees, so a
failure leaves the earlier version in use.
"""
from __future__ import annotations

import argparse
import contextlib
import fcntl
import importlib.metadata
import json
import os
import re
import secrets
import shutil
import signal
import stat
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NoReturn

SOURCES = Path(__file__).resolve().parent
SYSTEM_CONFIG = Path("/etc/millrace/millrace.json")
SYSTEM_TYPES = Path("/etc/millrace/connectors")
HIDDEN_FROM_SERVICE = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")
ENVIRONMENTS = ".environments"
TYPE_MARKER = "millrace-type"
"""A file in each complete environment that contains the name of its type."""
TYPE_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._~-]{0,249}")
NO_TELEMETRY = {"DO_NOT_TRACK": "true", "SCARF_NO_ANALYTICS": "true"}  # some libraries ignore the value "1"
INHERITED_VARIABLES = ("PATH", "HOME", "LANG", "TZ")  # the variables that the server passes to a connector
EXTRAS = {"source-kafka": "[kafka]", "destination-kafka": "[kafka]", "destination-parquet": "[parquet]"}
"""The optional dependencies in pyproject.toml that an included connector needs."""
PYTHON_MIN = (3, 9)
OTHER_PYTHON = "choose another interpreter with --python, such as --python python3.11"
SPEC_SECONDS_MAX = 120
SHOWN_OUTPUT_LENGTH_MAX = 2000
EXIT_INTERRUPTED = 130


class InstallError(Exception):
    """A failure with a next step for the operator."""

    def __init__(self, reason: str, hint: str, exit_code: int = 1) -> None:
        super().__init__(f"{reason}\n  {hint}")
        self.exit_code = exit_code


class Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise InstallError(message, f"See `{self.prog} --help`.", os.EX_USAGE)


def report(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def included_connectors() -> list[str]:
    return sorted(path.parent.name.replace("_", "-") for path in SOURCES.glob("src/millrace_connectors/*/spec.json"))


def kind_of(name: str) -> str | None:
    return next((kind for kind in ("source", "destination") if name.startswith(f"{kind}-")), None)


def parse_arguments() -> argparse.Namespace:
    included = included_connectors()
    listing = f"The included connectors are {', '.join(included)}."
    parser = Parser(prog="millrace connectors install", allow_abbrev=False, epilog=listing, description=(
        "Install a connector into its own Python environment, and register its type. Run this command on the server's"
        " machine. Run it again to upgrade the connector."))
    parser.add_argument("connector", help="an included connector, a PyPI requirement such as"
                                          " airbyte-source-faker==6.2.0, or the path of a package")
    parser.add_argument("--connectors", metavar="DIR", default=os.environ.get("MILLRACE_CONNECTORS"),
                        help="the server's directory of connector types (default: MILLRACE_CONNECTORS, the setting in"
                             " the configuration file, or the directory of the package, the container or `make run`)")
    parser.add_argument("--config", metavar="FILE", default=os.environ.get("MILLRACE_CONFIG"),
                        help=f"the server's configuration file (default: MILLRACE_CONFIG or {SYSTEM_CONFIG})")
    parser.add_argument("--name", help="the name of the type (default: the name of the entry point)")
    parser.add_argument("--entry-point", metavar="COMMAND", help="the command to run, if the package has several")
    parser.add_argument("--python", metavar="PROGRAM", default=sys.executable,
                        help="the Python interpreter for the connector (default: python3)")
    arguments = parser.parse_args()
    if arguments.name is not None and not TYPE_NAME.fullmatch(arguments.name):
        parser.error(f"'{arguments.name}' is not a valid type name. Use at most 250 letters, digits and '._~-', and"
                     " start with a letter or digit")
    connector = arguments.connector
    project = re.split(r"[^\w./-]", connector)[0]
    if not project or project.startswith("-"):
        parser.error(f"'{connector}' is not a connector or a requirement")
    # A mistyped name must not install an unrelated package from PyPI.
    if connector in included:
        arguments.entry_point = connector
    elif project in included or re.fullmatch(r"(source|destination)[-_][\w-]*", connector):
        raise InstallError(f"'{connector}' is not an included connector",
                           f"{listing} For a PyPI package, give its full name and version, such as"
                           " airbyte-source-faker==6.2.0.", os.EX_USAGE)
    return arguments


def read_object(path: Path) -> dict[str, Any]:
    try:
        document = json.loads(path.read_bytes())
    except OSError as error:
        raise InstallError(f"cannot read {path}: {error.strerror}", "Check the path, or run the command as root.",
                           os.EX_NOINPUT) from error
    except ValueError as error:
        raise InstallError(f"{path} is not valid JSON: {error}", "Correct the file.", os.EX_CONFIG) from error
    if not isinstance(document, dict):
        raise InstallError(f"{path} does not contain a JSON object", "Correct the file.", os.EX_CONFIG)
    return document


def types_directory(directory: str | None, config: str | None) -> Path:
    """Follows the server's order of precedence, and then the defaults of `make run` and the packages."""
    if directory:
        return Path(directory)
    hint = "Pass the directory with --connectors, and start the server with the same option."
    is_repository = (SOURCES.parent / "Package.swift").exists()
    if not config and not is_repository and SYSTEM_CONFIG.exists():
        config = str(SYSTEM_CONFIG)
    if config and (setting := read_object(Path(config)).get("connectors")):
        # A relative path starts at the server's working directory, which may not be the current one.
        if isinstance(setting, str) and (os.path.isabs(setting) or os.path.isdir(setting)):
            return Path(setting)
        raise InstallError(f"cannot find the directory {json.dumps(setting)} that {config} names", hint, os.EX_CONFIG)
    default = SOURCES.parent / ".connectors/types" if is_repository else SYSTEM_TYPES
    if not is_repository and not default.is_dir():
        raise InstallError("no directory of connector types is configured", hint, os.EX_USAGE)
    report(f"Using {default}, the default directory of {'`make run`' if is_repository else 'the packaged server'}")
    return default


@contextlib.contextmanager
def started(command: Sequence[str | Path], **options: Any) -> Iterator[subprocess.Popen[str]]:
    """Starts a command with its output in one pipe. An exception kills the command and its child processes."""
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                          text=True, errors="replace", start_new_session=True, **options) as process:
        try:
            yield process
        except BaseException:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            raise


def run_python(python: str | Path, *arguments: str | Path, shows_output: bool = True) -> tuple[bool, str]:
    """Returns whether the interpreter succeeded, and its output."""
    # These variables would make pip skip dependencies, or install them outside the environment.
    ignored = ("PYTHONPATH", "PYTHONHOME", "PIP_TARGET", "PIP_PREFIX", "PIP_ROOT")
    variables = {name: value for name, value in os.environ.items() if name not in ignored}
    lines = []
    with started([python, "-I", *arguments], env={**variables, **NO_TELEMETRY}) as process:
        for line in process.stdout or ():
            lines.append(line)
            if shows_output:
                report(f"  {line.rstrip()}")
    return process.returncode == 0, "".join(lines)


def python_version(python: str) -> str:
    """Returns a version such as "3.11". Raises InstallError if the interpreter is missing or too old."""
    output = run_python(python, "--version", shows_output=False)[1] if shutil.which(python) else ""
    hint = f"Install Python 3.9 or later, or {OTHER_PYTHON}."
    match = re.search(r"Python ((\d+)\.(\d+))", output)
    if not match:
        raise InstallError(f"cannot run '{python}' as a Python 3 interpreter", hint)
    if (int(match[2]), int(match[3])) < PYTHON_MIN:
        raise InstallError(f"Python {match[1]} is not supported", hint)
    return match[1]


def create_environment(environment: Path, python: str, version: str) -> None:
    succeeded, output = run_python(python, "-m", "venv", environment, shows_output=False)
    if not succeeded and re.search("ensurepip is not|No module named", output):
        raise InstallError(f"Python {version} lacks the module venv or ensurepip",
                           f"Run `apt-get install python{version}-venv`, or {OTHER_PYTHON}.")
    if not succeeded:
        raise InstallError(f"cannot create {environment}: {output.strip()}",
                           f"Check the free disk space, or {OTHER_PYTHON}.")


def check_access(environment: Path, is_for_service: bool) -> None:
    """Checks that another user can run what root installs. The server does not start with a type that it cannot run."""
    if os.geteuid() != 0:
        return
    python = (environment / "bin/python").resolve()
    private = [path for path in (*environment.parents, *python.parents)
               if (status := path.stat()).st_uid == status.st_gid == 0 and not status.st_mode & stat.S_IXOTH]
    if is_for_service and (any(map(python.is_relative_to, HIDDEN_FROM_SERVICE)) or set(private) & set(python.parents)):
        raise InstallError(f"the millrace service cannot access {python}",
                           f"Install Python for all users under /usr or /opt, or {OTHER_PYTHON}.")
    if private:
        report(f"Warning: only root can access {private[0]}. If the server runs as another user, grant it access.")


def install_package(environment: Path, connector: str, version: str) -> importlib.metadata.Distribution:
    with tempfile.TemporaryDirectory() as copy:
        requirement = connector
        if connector in included_connectors():
            requirement = copy + EXTRAS.get(connector, "")  # the build writes into the source directory
            shutil.copytree(SOURCES / "src/millrace_connectors", Path(copy, "src/millrace_connectors"))
            for name in ("pyproject.toml", "README.md"):
                shutil.copyfile(SOURCES / name, Path(copy, name))
        succeeded, output = run_python(environment / "bin/python", "-m", "pip", "install", "--no-input", "--no-user",
                                       "--disable-pip-version-check", "--progress-bar=off", "--use-pep517", requirement)
    if not succeeded:
        hint = "Check the package's name and version, and the error from pip above."
        if re.search("requires? a different python", output, re.IGNORECASE):
            hint += f" If the package does not support Python {version}, {OTHER_PYTHON}."
        raise InstallError("pip could not install the package", hint)
    for marker in environment.glob("lib/*/site-packages/*.dist-info/REQUESTED"):
        package = importlib.metadata.Distribution.at(marker.parent)
        if package.metadata["Name"] not in ("pip", "setuptools"):
            return package
    raise InstallError("pip did not install a connector package", "Check the requirement.")


def find_entry_point(package: importlib.metadata.Distribution, wanted: str | None) -> str:
    commands = sorted({entry.name for entry in package.entry_points if entry.group == "console_scripts"})
    name = package.metadata["Name"]
    if not commands:
        raise InstallError(f"the package {name} has no command", "Check that the package is an Airbyte connector.")
    if wanted and wanted in commands:
        return wanted
    candidates = [command for command in commands if kind_of(command)] or commands
    if wanted or len(candidates) > 1:
        raise InstallError(f"the package {name} has " + (f"no command '{wanted}'" if wanted else "several commands"),
                           f"Set --entry-point to one of: {', '.join(commands)}.")
    return candidates[0]


def updated_definition(file: Path, program: Path) -> dict[str, Any]:
    """Returns the new content of a type file, with the operator's other settings."""
    definition = read_object(file) if file.exists() else {}
    command, variables = definition.get("command", []), definition.get("environment", {})
    if not (isinstance(command, list) and isinstance(variables, dict)
            and all(isinstance(text, str) for text in (*command, *variables.values()))):
        raise InstallError(f"{file} has an invalid 'command' or 'environment'",
                           "Use an array of strings and an object of strings, or remove the file.", os.EX_CONFIG)
    is_same_program = command and Path(command[0]).name == program.name
    definition["command"] = [str(program), *(command[1:] if is_same_program else [])]
    definition["environment"] = {**variables, **NO_TELEMETRY}
    for field in ("image", "runtime"):
        definition.pop(field, None)
    kinds = {definition.get("kind") or kind_of(file.stem), kind_of(program.name)} - {None}
    if len(kinds) != 1:
        raise InstallError(f"the name '{file.stem}' does not give the kind of the connector {program.name}",
                           "Use a --name that starts with source- for a source, or destination- for a destination.")
    if not kind_of(file.stem):
        definition["kind"] = kinds.pop()
    return definition


def is_specification(line: str) -> bool:
    try:
        message = json.loads(line)
        return message["type"] == "SPEC" and isinstance(message["spec"]["connectionSpecification"], dict)
    except (ValueError, KeyError, TypeError):
        return False


def check_specification(definition: dict[str, Any]) -> None:
    """Runs `spec` as the server does, in an empty directory and with only the server's variables."""
    variables = {name: os.environ[name] for name in INHERITED_VARIABLES if name in os.environ}
    variables.update(definition["environment"])
    hint = f"Try another version of the package, or {OTHER_PYTHON}."
    command = [*definition["command"], "spec"]
    with tempfile.TemporaryDirectory() as directory, started(command, env=variables, cwd=directory) as process:
        try:
            output = process.communicate(timeout=SPEC_SECONDS_MAX)[0]
        except subprocess.TimeoutExpired:
            raise InstallError(f"the connector's `spec` took more than {SPEC_SECONDS_MAX} seconds", hint) from None
    if process.returncode or not any(map(is_specification, output.split("\n"))):
        report(output[-SHOWN_OUTPUT_LENGTH_MAX:].rstrip())
        finding = f"exited with code {process.returncode}" if process.returncode else "sent no valid SPEC message"
        raise InstallError(f"the connector's `spec` {finding}", hint)


def register(file: Path, definition: dict[str, Any], environment: Path) -> None:
    """Replaces the type file atomically. An existing file keeps its owner and mode, because it may contain secrets."""
    (environment / TYPE_MARKER).write_text(file.stem)
    descriptor, temporary = tempfile.mkstemp(prefix=".install-", dir=file.parent)
    try:
        with open(descriptor, "w", encoding="utf-8") as output:
            earlier = file.stat() if file.exists() else None
            if earlier:
                os.fchown(descriptor, earlier.st_uid, earlier.st_gid)
            os.fchmod(descriptor, stat.S_IMODE(earlier.st_mode) if earlier else 0o644)
            print(json.dumps(definition, indent=2), file=output, flush=True)
            os.fsync(descriptor)
        os.replace(temporary, file)
    finally:
        Path(temporary).unlink(missing_ok=True)


def unused_environments(directory: Path, name: str) -> list[Path]:
    """Returns the environments of this type or of killed installers that no type file and no process refers to."""
    references = []
    for file in (*directory.glob("*.json"), *(Path("/proc", pid, "cmdline") for pid in os.listdir("/proc")
                                              if pid.isdigit())):
        try:
            references.append(file.read_text(errors="replace"))
        except (FileNotFoundError, ProcessLookupError):
            continue
        except OSError:
            return []
    return [path for path in (directory / ENVIRONMENTS).glob("env-*")
            if not any(path.name in text for text in references)
            and (not (path / TYPE_MARKER).exists() or (path / TYPE_MARKER).read_text() == name)]


@contextlib.contextmanager
def locked(directory: Path) -> Iterator[None]:
    """Creates the directory if necessary, and excludes other installers from it."""
    (directory / ENVIRONMENTS).mkdir(parents=True, exist_ok=True)
    with (directory / ENVIRONMENTS / ".lock").open("a") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            report("Waiting for another installation to finish")
            fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def handle_interrupts(handler: Any) -> None:
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, handler)


def install(arguments: argparse.Namespace, directory: Path, version: str) -> None:
    environment = directory / ENVIRONMENTS / f"env-{secrets.token_hex(6)}"
    try:
        report(f"[1/4] Creating a Python {version} environment in {environment}")
        create_environment(environment, arguments.python, version)
        check_access(environment, is_for_service=directory == SYSTEM_TYPES.resolve())
        report("[2/4] Installing the package and its dependencies")
        package = install_package(environment, arguments.connector, version)
        command = find_entry_point(package, arguments.entry_point)
        name = arguments.name or command
        if not TYPE_NAME.fullmatch(name):
            raise InstallError(f"'{name}' is not a valid type name", "Choose a name with --name.")
        file = directory / f"{name}.json"
        definition = updated_definition(file, environment / "bin" / command)
        report(f"[3/4] Checking `{command} spec`")
        check_specification(definition)
        is_upgrade = file.exists()
        report(f"[4/4] Writing {file}")
        # The current environment is still referenced here, so it remains for a run that is about to start.
        unused = set(unused_environments(directory, name)) - {environment}
        handle_interrupts(signal.SIG_IGN)  # an interrupt must not remove a registered environment
        register(file, definition, environment)
    except BaseException:
        shutil.rmtree(environment, ignore_errors=True)
        raise
    for path in unused:
        shutil.rmtree(path, ignore_errors=True)
    print(f"Installed {package.metadata['Name']} {package.version} as the connector type {name}.")
    if is_upgrade:
        report("A running connector uses the earlier version until its next run.")


def main() -> int:
    os.umask(0o022)  # the server usually runs as another user
    handle_interrupts(signal.default_int_handler)
    try:
        arguments = parse_arguments()
        directory = types_directory(arguments.connectors, arguments.config).resolve()
        version = python_version(arguments.python)
        with locked(directory):
            install(arguments, directory, version)
    except InstallError as error:
        report(f"millrace: {error}")
        return error.exit_code
    except OSError as error:
        hint = ("Run the command as root, with sudo or `docker exec -u root`." if isinstance(error, PermissionError)
                else "Check the path and the free disk space.")
        report(f"millrace: cannot install the connector: {error}\n  {hint}")
        return 1
    except KeyboardInterrupt:
        report("millrace: the installation was interrupted, and no connector type was changed")
        return EXIT_INTERRUPTED
    return 0


if __name__ == "__main__":
    sys.exit(main())
