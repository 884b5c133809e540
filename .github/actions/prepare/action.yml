name: prepare
description: Installs what the tests need on a hosted runner, and restores the compiled dependencies.

inputs:
  save-cache:
    description: Whether the job saves its build for later ones. A repository's caches hold 10 GB, so only one job does.
    default: "false"

runs:
  using: composite
  steps:
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
    - uses: actions/setup-node@v4
      with:
        node-version: 26
    - name: Allow the user namespaces of sandboxes
      shell: bash
      run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
    - name: Build the bubblewrap that stored environments need, which is newer than Ubuntu's
      shell: bash
      working-directory: ${{ runner.temp }}
      run: |
        sudo apt-get update
        sudo apt-get install -y --no-install-recommends meson libcap-dev
        git clone --depth 1 --branch v0.12.0 https://github.com/containers/bubblewrap
        meson setup --prefix /usr bubblewrap/build bubblewrap
        sudo meson install -C bubblewrap/build
    - name: Let root use the checkout and the cached build
      shell: bash
      run: |
        sudo --set-home git config --global safe.directory '*'
        echo "CARGO_TARGET_DIR=$GITHUB_WORKSPACE/target/build" >>"$GITHUB_ENV"
        echo "CCACHE_DIR=$HOME/.ccache" >>"$GITHUB_ENV"
        echo "RUSTUP_HOME=$(rustup show home)" >>"$GITHUB_ENV"
        echo "CARGO_HOME=$HOME/.cargo" >>"$GITHUB_ENV"
    - uses: Swatinem/rust-cache@v2
      with:
        shared-key: build
        workspaces: . -> target/build
        cache-directories: ~/.ccache
        save-if: ${{ inputs.save-cache }}
