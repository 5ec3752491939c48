# The tests that are too slow for every push: soaks, released versions, the public API, relays, packages, the Dockerfile and real pods.
name: test-release

on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:
  # By release.yml.
  workflow_call:

permissions: {}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    permissions:
      contents: read
    env:
      # Five versions are built, and the runner's disk is small.
      CARGO_INCREMENTAL: "0"
      CARGO_PROFILE_DEV_DEBUG: none
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
          # Released versions are built from the history.
          fetch-depth: 0
      - uses: ./.github/actions/tools
      # For scripts/loopback.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      # Ubuntu's chromium package is only a stub for a snap.
      - run: RHIO_TEST_CHROMIUM=$(command -v google-chrome) make test-release
