# The checks of every change. Advisories appear without one, so it also runs weekly.
name: test

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 5 * * 1"

permissions:
  contents: read

concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: true

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - name: Run the lints and the gate, as root
        run: sudo --set-home --preserve-env=CARGO_TARGET_DIR,CARGO_HOME,CARGO_INCREMENTAL,CCACHE_DIR,RUSTUP_HOME env PATH="$PATH" .ci/run
      - name: Collect the output of the tests
        if: ${{ !cancelled() }}
        run: sudo tar -czf tests.tar.gz -C /root/.cache/stratavore/ci runs
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() }}
        with:
          name: tests
          path: tests.tar.gz

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: chaos/tools/toolchain.sh make advisories

  macos:
    runs-on: macos-15
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Compile and start the command line
        run: chaos/tools/toolchain.sh cargo run --locked -p stratavore-cli --bin stratavore -- --help
