# Everything a change must pass, and whether the image can be built and runs.
#
# Actions are pinned by commit, because a tag can be moved; .github/dependabot.yml brings new ones. No job here may
# write.
name: ci

on:
  push:
    branches: [main]
  pull_request:
  # By release.yml.
  workflow_call:

permissions: {}

concurrency:
  # A newer push to a pull request makes the older run pointless. On main each commit gets its verdict.
  group: ci-${{ github.workflow }}-${{ github.event_name == 'pull_request' && github.ref || github.sha }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false

      - uses: ./.github/actions/tools

      # Dependencies only. Also turns off incremental compilation, which costs disk and saves nothing here.
      - uses: Swatinem/rust-cache@6323deb102c322ba6fcbdcafc7e3dddab59af2b6 # v2.9.2
        with:
          save-if: ${{ github.ref == 'refs/heads/main' }}

      - name: Run .ci/run
        run: bash .ci/run

  # As the runner's user: both steps use sudo only to run what is already built.
  extra:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: read
    env:
      CARGO_PROFILE_DEV_DEBUG: none
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - uses: ./.github/actions/tools
      - uses: Swatinem/rust-cache@6323deb102c322ba6fcbdcafc7e3dddab59af2b6 # v2.9.2
        with:
          save-if: ${{ github.ref == 'refs/heads/main' }}
      # Ubuntu's chromium package is only a stub for a snap.
      - run: RHIO_TEST_CHROMIUM=$(command -v google-chrome) make test-extra
      - run: RHIO_BIN=$PWD/target/debug/rhio dev/kubernetes/run ci

  # Apart from the tests, because they ask the network for what is known today: a commit that passed may fail tomorrow.
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - uses: Swatinem/rust-cache@6323deb102c322ba6fcbdcafc7e3dddab59af2b6 # v2.9.2
        with:
          key: deny
          cache-directories: .servers
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - uses: ./.github/actions/tools
      - run: make deny ARGS="advisories bans licenses sources"

  image:
    name: image (${{ matrix.arch }})
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    permissions:
      contents: read
    strategy:
      fail-fast: false
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - uses: docker/setup-buildx-action@37fe631027851001ddb9b187196cc803df7f5f0e # v4.3.0
      - uses: docker/build-push-action@53b7df96c91f9c12dcc8a07bcb9ccacbed38856a # v7.3.0
        with:
          context: .
          load: true
          tags: rhio:ci
          provenance: false
      - run: scripts/image try rhio:ci
