# Calls the same make targets as .ci/run. Put build logic into the Makefile, not here.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
  workflow_dispatch:
  schedule:
    - cron: "17 2 * * *"

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  # The tests need Debian's packages, and root for namespaces, cgroups and a Docker engine.
  test:
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    container:
      image: python:3.14-bookworm
      options: --privileged --init
      volumes: [/tmp] # the container's own file system is an overlay, which cannot hold images
    strategy:
      fail-fast: false
      matrix:
        include:
          - { name: Tests, command: make test }
          - { name: Merge gate, command: make test-gate }
          - { name: Coverage, command: make coverage }
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Own the checkout and the home directory, or Git and Accord's cache distrust them
        run: chown -R root:root "$GITHUB_WORKSPACE" "$HOME"
      - name: Allow user namespaces, which the host's AppArmor restricts
        run: |
          setting=/proc/sys/kernel/apparmor_restrict_unprivileged_userns
          if [ -e "$setting" ]; then echo 0 > "$setting"; fi
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - run: make deps-system
      - run: ${{ matrix.command }}

  test-release:
    name: Release tests
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' || github.ref_type == 'tag'
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: python:3.14-bookworm
      options: --privileged --init
      volumes: [/tmp] # the container's own file system is an overlay, which cannot hold images
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
          fetch-depth: 0 # the upgrade test installs the previous release
      - name: Own the checkout and the home directory, or Git and Accord's cache distrust them
        run: chown -R root:root "$GITHUB_WORKSPACE" "$HOME"
      - name: Allow user namespaces, which the host's AppArmor restricts
        run: |
          setting=/proc/sys/kernel/apparmor_restrict_unprivileged_userns
          if [ -e "$setting" ]; then echo 0 > "$setting"; fi
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - run: make deps-system
      - run: make test-release

  dist:
    name: Documentation, sdist, wheel and chart
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: make dist
      - run: deploy/helm/package.sh "ghcr.io/${GITHUB_REPOSITORY,,}" dist
      - uses: actions/upload-artifact@v7
        with:
          name: dist
          path: dist/
          if-no-files-found: error
