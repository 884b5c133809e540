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
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Allow the user namespaces of sandboxes
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - name: Build the bubblewrap that stored environments need, which is newer than Ubuntu's
        working-directory: ${{ runner.temp }}
        run: |
          sudo apt-get update
          sudo apt-get install -y --no-install-recommends meson libcap-dev
          git clone --depth 1 --branch v0.12.0 https://github.com/containers/bubblewrap
          meson setup --prefix /usr bubblewrap/build bubblewrap
          sudo meson install -C bubblewrap/build
      - name: Run the lints and the gate, as root
        run: |
          sudo --set-home git config --global safe.directory '*'
          sudo --set-home env PATH="$PATH" RUSTUP_HOME="$(rustup show home)" .ci/run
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
