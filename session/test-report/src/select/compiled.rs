//! Selects files for cargo and Go, which run binaries and packages rather than files.

use std::collections::BTreeSet;

use super::arguments::{Arguments, Syntax, covers, parent};
use super::{Selection, paths};
use crate::plan::shell;
use crate::text;

const CARGO: Syntax = Syntax {
    switches: "test t --locked --offline --frozen --release --all-features --workspace --all --all-targets \
        --tests",
    valued: "-F -j --features --jobs --profile --target --target-dir --color",
    dropped: "--all-targets --tests --no-fail-fast",
    refused: "-q --quiet -v --verbose -p --package --exclude --manifest-path --lib --doc --bin --bins \
        --test --example --examples --bench --benches",
};

const GO: Syntax = Syntax {
    switches: "test -v -race -short -cover -failfast -trimpath",
    valued: "-count -timeout -tags -p -parallel -coverprofile -covermode -coverpkg -ldflags -mod -vet \
        -shuffle -skip",
    dropped: "-v -failfast",
    refused: "-run --run -args -json -bench -fuzz -C",
};

impl Selection<'_> {
    /// Selects integration tests. Inline tests need the whole command.
    pub(super) fn cargo(&self) -> Option<String> {
        let words = self.step.arguments();
        let (own, harness) =
            words.split_at(self.step.args().position(|arg| arg == "--").unwrap_or(words.len()));
        let Arguments { options, .. } = CARGO.split(own).filter(|arguments| arguments.targets.is_empty())?;
        let is_test = |file: &str| {
            file.ends_with(".rs")
                && text::base_name(parent(file)) == "tests"
                && self.read(file).is_none_or(|source| source.contains("test]"))
        };
        let has_inline_tests = |file: &String| {
            file.ends_with(".rs")
                && !is_test(file)
                && self
                    .read(file)
                    .is_some_and(|source| text::contains_any(&source, &["test]", "cfg(test)", "```"]))
        };
        let root = self.read("Cargo.toml")?;
        if self.files.iter().any(has_inline_tests) || root.contains("default-members") {
            return None;
        }
        let is_workspace = self.step.has_option("--workspace --all") || !root.contains("[package]");
        let mut arguments = format!("{options} --no-fail-fast");
        for file in self.tests(is_test, |file| is_workspace || parent(file) == "tests")? {
            self.read(&format!("{}/Cargo.toml", parent(parent(file))))
                .filter(|manifest| !text::contains_any(manifest, &["[[test]]", "autotests"]))?;
            arguments += &format!(" --test={}", shell::quote(text::base_name(file).strip_suffix(".rs")?)?);
        }
        Some(format!("{arguments} {}", shell::source(harness)))
    }

    pub(super) fn go(&self) -> Option<String> {
        let Arguments { options, mut targets } = GO.split(self.step.arguments())?;
        if targets.is_empty() {
            targets.push(".");
        }
        if !targets.iter().all(|target| target.starts_with('.')) {
            return None;
        }
        let module = |dir: &std::path::Path| {
            self.tree.ancestors(dir).find(|dir| dir.join("go.mod").exists()).map(ToOwned::to_owned)
        };
        let is_reached = |file: &str| {
            module(&self.step.scope.dir.join(file)) == module(&self.step.scope.dir)
                && targets.iter().any(|target| match target.strip_suffix("/...") {
                    Some(root) => covers(root, file),
                    None => target.trim_end_matches('/').trim_start_matches("./") == parent(file),
                })
        };
        let mut names = BTreeSet::new();
        let mut packages = BTreeSet::new();
        for file in self.tests(|file| file.ends_with("_test.go"), is_reached)? {
            let source = self.read(file)?;
            let functions: Vec<_> = source
                .lines()
                .filter_map(|line| Some(text::before(line.strip_prefix("func ")?, "(").trim()))
                .collect();
            // Any other function is visible to all tests of the package.
            let is_test = |name: &&str| {
                *name != "TestMain" && text::starts_with_any(name, &["Test", "Example", "Fuzz", "Benchmark"])
            };
            if functions.is_empty() || !functions.iter().all(is_test) {
                return None;
            }
            names.extend(functions.into_iter().map(str::to_owned));
            packages.insert(parent(file));
        }
        let pattern = shell::quote(&format!("^({})$", Vec::from_iter(names).join("|")))?;
        Some(format!("{options} -v -run {pattern} {}", paths(&Vec::from_iter(packages))?))
    }
}
