#!/bin/sh
# Makes source-postgres and source-mysql available to the server of `make run`. Usage: default-connectors.sh DIRECTORY
root=$(dirname "$0")/..
# Only the first start may install system packages, so that a failure does not delay every later one.
if [ ! -d "$1/.environments" ]; then
  mkdir "$1/.environments"
  "$root/scripts/deps.sh" venv
fi
if ! command -v python3 >/dev/null; then
  echo "Starting without source-postgres and source-mysql, because python3 is missing. Run: scripts/deps.sh venv" >&2
  exit 1
fi
exec python3 "$root/connectors/prepare_defaults.py" "$1"
