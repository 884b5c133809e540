//! The stacks, with what each must give at every level of isolation.

use super::farm::Toolset;

pub(super) struct Stack {
    pub(super) name: &'static str,
    /// Its directory in `chaos/stacks/projects`.
    pub(super) project: &'static str,
    pub(super) toolset: Toolset,
    /// A kind that `chaos/stacks/registry.sh` knows.
    pub(super) registry: &'static str,
    /// The registry and its CA, where no file of the project can name them. Never a proxy.
    pub(super) variables: &'static [&'static str],
    pub(super) setup: &'static str,
    pub(super) test: &'static str,
    /// What `test` prints if both of the project's tests have run.
    pub(super) summary: &'static [&'static str],
    /// `git status --short --ignored` afterwards.
    pub(super) status: &'static str,
    pub(super) starts: Starts,
}

/// The starts that are tested in sandboxes and containers.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Starts {
    Cold,
    ColdWarmAndMoved,
}

pub(super) const STACKS: [Stack; 10] = [NPM, PNPM, YARN, PIP, UV, CARGO, GO, MAVEN, GRADLE, BUNDLER];

pub(super) const NPM: Stack = Stack {
    name: "npm",
    project: "npm",
    toolset: Toolset::Node,
    registry: "npm",
    variables: &[],
    setup: "npm install",
    test: "npm test",
    summary: &["# pass 2"],
    status: "?? package-lock.json\n!! node_modules/\n",
    starts: Starts::ColdWarmAndMoved,
};

pub(super) const PNPM: Stack = Stack {
    name: "pnpm",
    project: "pnpm",
    toolset: Toolset::Node,
    registry: "npm",
    variables: &[],
    setup: "pnpm install",
    test: "pnpm test",
    summary: &["# pass 2"],
    status: "?? pnpm-lock.yaml\n!! node_modules/\n",
    starts: Starts::Cold,
};

pub(super) const YARN: Stack = Stack {
    name: "Yarn 4",
    project: "yarn",
    toolset: Toolset::Node,
    registry: "npm",
    variables: &[],
    setup: "yarn install",
    test: "yarn test",
    summary: &["# pass 2"],
    status: "?? yarn.lock\n!! .pnp.cjs\n!! .yarn/\n",
    starts: Starts::Cold,
};

pub(super) const PIP: Stack = Stack {
    name: "pip",
    project: "pip",
    toolset: Toolset::Languages,
    registry: "pypi",
    variables: &["PIP_CERT=/opt/tools/ca.pem"],
    setup: "python3 -m venv .venv && .venv/bin/pip install -r requirements.txt",
    test: ".venv/bin/python -m unittest",
    summary: &["Ran 2 tests"],
    status: "!! .venv/\n!! __pycache__/\n",
    starts: Starts::Cold,
};

pub(super) const UV: Stack = Stack {
    name: "uv",
    project: "uv",
    toolset: Toolset::Languages,
    registry: "pypi",
    variables: &["SSL_CERT_FILE=/opt/tools/ca.pem"],
    setup: "uv sync",
    test: "uv run python -m unittest",
    summary: &["Ran 2 tests"],
    status: "?? uv.lock\n!! .venv/\n!! __pycache__/\n",
    starts: Starts::ColdWarmAndMoved,
};

pub(super) const CARGO: Stack = Stack {
    name: "cargo",
    project: "cargo",
    toolset: Toolset::Languages,
    registry: "crates",
    variables: &[],
    setup: "cargo fetch",
    test: "cargo test",
    summary: &["2 passed"],
    status: "?? Cargo.lock\n!! target/\n",
    starts: Starts::Cold,
};

pub(super) const GO: Stack = Stack {
    name: "Go",
    project: "go",
    toolset: Toolset::Languages,
    registry: "go",
    variables: &[
        "GOPROXY=https://listed.test/go",
        "GONOSUMDB=listed.test",
        "SSL_CERT_FILE=/opt/tools/ca.pem",
    ],
    setup: "go mod tidy",
    test: "go test -v",
    summary: &["PASS: TestPositive", "PASS: TestNegative"],
    status: "?? go.sum\n",
    starts: Starts::ColdWarmAndMoved,
};

pub(super) const MAVEN: Stack = Stack {
    name: "Maven",
    project: "maven",
    toolset: Toolset::Languages,
    registry: "maven",
    variables: &[],
    setup: "mvn -B test-compile",
    test: "mvn -B test",
    summary: &["Tests run: 2, Failures: 0, Errors: 0, Skipped: 0"],
    status: "!! target/\n",
    starts: Starts::Cold,
};

pub(super) const GRADLE: Stack = Stack {
    name: "Gradle",
    project: "gradle",
    toolset: Toolset::Languages,
    registry: "maven",
    variables: &[],
    setup: "gradle testClasses",
    test: "gradle test",
    summary: &["positive PASSED", "negative PASSED"],
    status: "!! .gradle/\n!! build/\n",
    starts: Starts::Cold,
};

pub(super) const BUNDLER: Stack = Stack {
    name: "Bundler",
    project: "bundler",
    toolset: Toolset::Languages,
    registry: "gems",
    variables: &["SSL_CERT_FILE=/opt/tools/ca.pem"],
    setup: "bundle install",
    test: "bundle exec ruby app_test.rb",
    summary: &["2 runs, 2 assertions, 0 failures"],
    status: "?? Gemfile.lock\n!! vendor/\n",
    starts: Starts::Cold,
};
