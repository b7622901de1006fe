"""Sets up an environment in which Airbyte's CDK runs one manifest, as it does in the connector's image."""
from __future__ import annotations

import shutil
from pathlib import Path

from .console import InstallError
from .environments import write_launcher
from .registry import Release, version_order

CDK_MIN = "6.10.0"
"""The oldest version that is known to have the entry point that run_manifest.py calls."""


def cdk_requirement(release: Release) -> str:
    """Selects the CDK that Airbyte released the manifest with, or the closest one. The default is the newest."""
    if not release.cdk_version:
        return f"airbyte-cdk>={CDK_MIN}"
    numbers, is_final = version_order(release.cdk_version)
    if is_final and numbers >= version_order(CDK_MIN)[0]:
        return f"airbyte-cdk=={release.cdk_version}"
    numbers = max(numbers, version_order(CDK_MIN)[0])
    return f"airbyte-cdk>={'.'.join(map(str, numbers))},<{numbers[0] + 1}"


def add_manifest(environment: Path, name: str, manifest: bytes, components: bytes | None) -> Path:
    """Adds the files to an environment that has the CDK, and returns the command that runs them."""
    cdk = next(environment.glob("lib/*/site-packages/airbyte_cdk"), None)
    if not cdk:
        raise InstallError("pip did not install Airbyte's CDK", "Check pip's settings.")
    # The CDK looks for a built-in manifest in its own package.
    (cdk / "manifest.yaml").write_bytes(manifest)
    if components is not None:
        package = cdk.with_name("source_declarative_manifest")
        package.mkdir(exist_ok=True)
        (package / "__init__.py").touch()
        (package / "components.py").write_bytes(components)
    script = shutil.copyfile(Path(__file__).with_name("run_manifest.py"), environment / "run_manifest.py")
    return write_launcher(environment, name, script)
