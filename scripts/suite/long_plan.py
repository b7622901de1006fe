"""The named parts of `make test-long`."""

from __future__ import annotations

import itertools
import os
from collections.abc import Sequence

from .levels import ACCEPTANCE
from .plans import MAKE, PLACES, RELEASE, installation, pool, with_prerequisites
from .stage import PYTEST, ROOT, SWIFT_TEST, Stage

LONG = {"MILLRACE_LONG": "1"}
CHECKED = {**LONG, "MILLRACE_CHECK_INVARIANTS": "1"}
"""The checks take time in proportion to a server's state, so stages that measure speed or memory run without them."""


def plan(names: Sequence[str]) -> list[Stage]:
    """Returns the stages of the named parts, or of all parts. They run one at a time, because some measure speed."""
    stages = with_prerequisites([
        stage for name, part in parts().items() if name in names or not names for stage in part])
    for previous, stage in itertools.pairwise(stages):
        stage.after = [previous.name]
    return stages


def parts() -> dict[str, list[Stage]]:
    """Split a part when it takes more than 30 minutes on two cores."""
    measured = _acceptance("streams/test_many_streams.py", "storage/test_restart.py", "membership")
    # These also measure speed or memory, but do not need an idle machine.
    budgets = _acceptance("process/test_allocations.py", "api/test_soak.py", "subscriptions/test_subscriptions.py")
    million_rows = _acceptance("cluster/test_postgres_million_rows.py")
    own_part = {name: _acceptance(name) for name in (
        "ageing", "api", "clients", "cluster", "composition", "connectors", "sql", "transport")}
    own_part["clients"].append("clients/python/tests")
    own_part["connectors"].append("connectors/tests")
    own_part["storage"] = _acceptance("storage", "backup", "tiering", "erasure", "upgrades")
    elsewhere = [path for paths in own_part.values() for path in paths]
    own_part["features"] = [
        *(path for path in PLACES if path not in elsewhere), *(f"--ignore={path}" for path in elsewhere)]
    ignored = [f"--ignore={path}" for path in [*measured, *budgets, *million_rows]]

    def folders(name: str, *needs: str, **environment: str) -> Stage:
        return _stage(name, [*pool(), *ignored, *own_part[name]], {**CHECKED, **environment}, *needs)

    def with_connectors(name: str) -> list[Stage]:
        """Also installs the third-party connectors and the client generator, unless an earlier part has done so."""
        install = Stage(f"install-{name}", ["scripts/connectors.sh", "whole"], needs=["ci-tools"])
        return [install, folders(name, install.name)]

    built = release, clone = "Tests/packages/release", "Tests/packages/test_clone.py"
    mysql_tests = ["-k", "mysql", "connectors/tests", *_acceptance(
        "connectors/test_connector_mysql.py", "connectors/test_connector_copies_random.py")]
    postgres_tests = [
        "-k", "not mysql", "connectors/tests", *_acceptance("connectors/test_connector_postgres_random.py")]
    return {
        "simulators": [_stage("simulations", [*MAKE, "simulations"], {})],
        "swift": [Stage("swift", SWIFT_TEST, needs=["swift-build", "ci-tools"], environment=dict(LONG))],
        "measured": [_stage("measured", [*PYTEST, *measured], LONG), _stage("budgets", [*pool(), *budgets], LONG)],
        "ageing": [_stage("ageing", [*PYTEST, "-rP", *own_part["ageing"]], LONG)],
        **{name: [folders(name)] for name in ("storage", "sql", "composition")},
        "features": [installation("install-syslog-ng", "syslog-ng"), *with_connectors("features")],
        **{name: with_connectors(name) for name in ("clients", "connectors")},
        "api": [folders("api"), _stage("contract", [*MAKE, "api-long"])],
        "transport": [
            installation("install-proxies", "proxies"),
            folders("transport", "install-proxies", SEEDS=os.environ.get("SEEDS", "5"))],
        "cluster": [
            *with_connectors("cluster"),
            _stage("any-node", [*pool(), ACCEPTANCE], {**CHECKED, "MILLRACE_TESTS_ON": "cluster"})],
        "faults": [_stage("faults", [*PYTEST, "Tests/faults"])],
        "postgres": [
            *_database("postgres-18", "postgresql=18", "POSTGRES_BIN", postgres_tests),
            _stage("postgres-cluster", [*PYTEST, *million_rows], LONG)],
        "mysql": [stage for major in (8, 9) for stage in _database(
            f"mysql-{major}", f"mysql-server={major}", "MYSQL_BIN", mysql_tests)],
        **{name: _bucket(name) for name in ("minio", "seaweedfs")},
        "upgrade": [_stage("upgrade", [*MAKE, "upgrade-test"], {})],
        "packages": [_stage("packages", [*PYTEST, "Tests/packages", *(f"--ignore={path}" for path in built)], LONG)],
        "release": [
            installation("install-images", "images"),
            _stage("release-files", [*PYTEST, release], LONG, "install-images")],
        "clone": [Stage("clone", [*PYTEST, clone], needs=["ci-tools"], environment=dict(LONG))],
        "helm": [_stage("helm", [*PYTEST, "Tests/deploy", "-k", "not test_terraform"], LONG)],
        "terraform": [
            _stage("terraform", [*PYTEST, "Tests/deploy", "-k", "test_terraform and not terraform_aws"], LONG)],
        "terraform-aws": [_stage("terraform-aws", [*PYTEST, "Tests/deploy/test_terraform_aws.py"], LONG)],
    }


def _acceptance(*names: str) -> list[str]:
    return [f"{ACCEPTANCE}/{name}" for name in names]


def _stage(name: str, command: Sequence[str], environment: dict[str, str] = CHECKED, *needs: str) -> Stage:
    return Stage(name, command, needs=[*RELEASE, *needs], environment=dict(environment))


def _bucket(service: str) -> list[Stage]:
    """The long forms of the composition tests fill a part of their own, so only the short forms run here."""
    command = [*MAKE, "tier-test", f"S3={service}"]
    return [
        _stage(service, [*command, "TEST=not composition"]),
        _stage(f"{service}-short", [*command, "TEST=composition"], {"MILLRACE_CHECK_INVARIANTS": "1"}),
    ]


def _database(name: str, package: str, variable: str, tests: Sequence[str]) -> list[Stage]:
    """Installs another version of a database from conda-forge, and runs the tests that otherwise use Debian's."""
    prefix = ROOT / ".connectors" / name
    return [
        Stage(f"install-{name}", ["micromamba", "create", "--yes", "--quiet", "--prefix", str(prefix),
                                  "--override-channels", "--channel", "conda-forge", package]),
        _stage(name, [*PYTEST, *tests], {**CHECKED, variable: str(prefix / "bin")}, f"install-{name}"),
    ]
