//! A shell command with its directory and variables.

use crate::Variables;
use crate::render::is_unprintable;
use crate::shell::{self, quote};

/// The top of the tree, in commands and in the values of variables.
pub(crate) const WORKSPACE: &str = "${WORKSPACE}";

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Script {
    /// Relative to the top of the tree.
    pub dir: String,
    pub run: String,
    pub variables: Variables,
}

fn quote_value(value: &str) -> String {
    if !value.contains(WORKSPACE) {
        return shell::quote_lines(value);
    }
    let parts = value.split(WORKSPACE).map(|part| if part.is_empty() { String::new() } else { quote(part) });
    Vec::from_iter(parts).join(&format!("\"{WORKSPACE}\""))
}

impl Script {
    pub(crate) fn new(dir: &str, run: impl Into<String>) -> Self {
        Self { dir: dir.into(), run: run.into(), variables: Variables::new() }
    }

    /// Variables do not count.
    pub(crate) fn is_same_command(&self, other: &Self) -> bool {
        let plain = |run: &str| run.replace(" run ", " ").replace("python -m ", "");
        self.dir == other.dir && plain(&self.run) == plain(&other.run)
    }

    /// The command for `/bin/sh -c` in its directory, where the `shared` variables are already set.
    pub(crate) fn in_dir(&self, shared: &Variables) -> String {
        let own = self.variables.iter().filter(|(name, value)| shared.get(*name) != Some(value));
        let own = Vec::from_iter(own.map(|(name, value)| format!("{name}={}", quote_value(value)))).join(" ");
        let mut run = if own.is_empty() {
            self.run.clone()
        } else if shell::simple_words(&self.run).is_some() && !self.run.contains('$') {
            format!("{own} {}", self.run)
        } else {
            format!("export {own} && {}", self.run)
        };
        if run.contains(WORKSPACE) {
            let top = format!("$PWD{}", "/..".repeat(self.dir.split_terminator('/').count()));
            run = if run.contains("cd ") || run.contains("bash -") {
                format!("export WORKSPACE=\"{top}\" && {run}")
            } else {
                run.replace(WORKSPACE, &top)
            };
        }
        run.replace(|c| is_unprintable(c) && c != '\n' && c != '\t', " ").trim().into()
    }

    pub(crate) fn at_top(&self, shared: &Variables) -> String {
        let run = self.in_dir(shared);
        let dot = if self.dir.starts_with('-') { "./" } else { "" };
        if self.dir.is_empty() { run } else { format!("cd {dot}{} && {run}", quote(&self.dir)) }
    }
}
