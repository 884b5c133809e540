# Runs the parts of `make release-check` every week, each in a job of its own.
name: release-check

on:
  schedule:
    - cron: "43 2 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # Lists the parts, and fills the cache that the other jobs and the gate restore.
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
        with:
          save-cache: "true"
      - name: Build the optimised programs and the tests
        run: |
          sudo --set-home --preserve-env=CARGO_TARGET_DIR,CARGO_HOME,CARGO_INCREMENTAL,CCACHE_DIR,RUSTUP_HOME env PATH="$PATH" \
            chaos/tools/toolchain.sh make build test-build
          sudo chown -R "$USER" target "$CARGO_HOME" "$CCACHE_DIR"
      - id: list
        run: echo "parts=$("$CARGO_TARGET_DIR/debug/stratavore-suite" release --records target parts)" >>"$GITHUB_OUTPUT"

  part:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.build.outputs.parts) }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          # The part `upgrades` builds the previous release from the history.
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - name: Run the part, as root
        env:
          PART: ${{ matrix.part }}
        run: |
          sudo --set-home --preserve-env=CARGO_TARGET_DIR,CARGO_HOME,CARGO_INCREMENTAL,CCACHE_DIR,RUSTUP_HOME env PATH="$PATH" \
            chaos/tools/toolchain.sh make release-check PART="$PART"
      - name: Collect its output
        if: ${{ !cancelled() }}
        run: sudo tar -czf output.tar.gz -C /root/.cache/stratavore release-check
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() }}
        with:
          name: ${{ matrix.part }}
          path: output.tar.gz
