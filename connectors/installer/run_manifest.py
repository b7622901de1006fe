"""Runs the manifest of the environment into which the installer has copied this script.

The CDK's command `source-declarative-manifest` runs a built-in manifest only inside Airbyte's images. Elsewhere it
reports a generic `spec`, which marks no secrets. This script calls the function that the command uses in an image.
"""
import importlib
import importlib.util
import sys

if __name__ == "__main__":
    cdk = importlib.import_module("airbyte_cdk.cli.source_declarative_manifest._run")
    if importlib.util.find_spec("source_declarative_manifest"):
        # Manifests refer to their components by either name.
        sys.modules["components"] = importlib.import_module("source_declarative_manifest.components")
    cdk.handle_local_manifest_command(sys.argv[1:])
