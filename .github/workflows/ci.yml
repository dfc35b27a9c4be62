name: CI

on:
  push:
    branches: [main]
  pull_request:
  # release.yml runs these jobs for a tag.
  workflow_call:
  # New advisories appear without a commit.
  schedule:
    - cron: "17 4 * * 1"

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    if: github.event_name != 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    # The tests expect Debian 12, and need root for namespaces, mounts, loop devices and cgroups.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --cgroupns=host --shm-size=10g
    steps:
      - uses: actions/checkout@v5
        with:
          # The upgrade tests build earlier releases from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-version: 2.9.0-0
          init-shell: none
      # tools/build-cache mounts the checkout at a second path.
      - run: for path in "$GITHUB_WORKSPACE" /usr/src/tanist-ci; do git config --global --add safe.directory "$path"; done
      - run: rustup component add clippy rustfmt
      - uses: actions/cache/restore@v5
        id: cache
        with:
          path: ~/.cache/tanist
          key: tanist-${{ hashFiles('Cargo.*', '.cargo/*.toml', '.github/workflows/ci.yml', 'tools/*') }}-success
          restore-keys: tanist-
      - name: Run the tests of make test-all
        run: .ci/run
      # A saved cache cannot be replaced, so the partial one of a failed run gets its own key.
      - uses: actions/cache/save@v5
        if: ${{ !cancelled() && steps.cache.outputs.cache-hit != 'true' }}
        with:
          path: ~/.cache/tanist
          key: tanist-${{ hashFiles('Cargo.*', '.cargo/*.toml', '.github/workflows/ci.yml', 'tools/*') }}-${{ job.status }}
      - uses: actions/upload-artifact@v6
        if: failure()
        with:
          name: logs
          path: |
            /tmp/tanist-tests.*
            /tmp/tanist-logs.*

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-version: 2.9.0-0
          init-shell: none
      - run: make advisories
