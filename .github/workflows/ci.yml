# Runs .ci/run for every change, and also `make release` for a version tag. The workflow publishes nothing.
name: CI

on:
  push:
    branches: [main]
    tags: ["v[0-9]*", "[0-9]*"]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: swift:6.3-bookworm
      # The tests create namespaces and mount file systems.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          # A test reads the last release's manual from the history.
          fetch-depth: 0
          persist-credentials: false
      - name: Trust the checkout, which belongs to the runner's user
        run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run
      - if: github.ref_type == 'tag'
        run: make release TAG="$GITHUB_REF_NAME"
        env:
          # Podman runs inside a container here, where it cannot use overlay mounts or cgroups.
          CONTAINER_ENGINE: podman
          STORAGE_DRIVER: vfs
          BUILDAH_ISOLATION: chroot
      - if: github.ref_type == 'tag'
        uses: actions/upload-artifact@v4
        with:
          name: millrace-${{ github.ref_name }}
          path: .build/dist
          include-hidden-files: true
          if-no-files-found: error
