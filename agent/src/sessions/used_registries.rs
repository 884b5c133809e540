//! The package registries that a sandbox gets through the allowlist's entry `@detected` (rule X3 in docs/internals/protocol.md).

use std::io;
use std::path::{Path, PathBuf};

use stratavore_proto::v1::EgressRules;
use stratavore_settings::file;
use stratavore_settings::project::NAME;
use stratavore_settings::project::used_registries::{APT, CONDA, PYPI, is_searched, of_files};

use super::Error;
use super::work::Git;
use crate::isolation::sandbox::Sandbox;
use crate::isolation::setup::tools::has_micromamba;

/// A job: the registries that the files of `commit` use, or without one those of the tree. `project_file` takes the place of theirs.
pub(super) fn used_registries(
    tree: PathBuf,
    commit: Option<String>,
    project_file: Option<String>,
) -> Result<Vec<String>, Error> {
    let given = |path: &str| project_file.clone().filter(|_| path == NAME);
    let used = if let Some(commit) = commit {
        let git = Git(&tree);
        let listing = git.run("ls-tree -rz --name-only", &[&commit])?;
        let paths = Vec::from_iter(listing.split_terminator('\0').map(String::from));
        of_files(&paths, |path| given(path).or_else(|| file::decode(&git.file(&commit, path).ok()??).ok()))
    } else {
        let read =
            |path: &str| tree.join(path).is_file().then(|| file::read(&tree.join(path)).ok()?).flatten();
        of_files(&searched_files(&tree)?, |path| given(path).or_else(|| read(path)))
    };
    Ok(used.into_iter().map(String::from).collect())
}

/// The tree need not be a git repository.
fn searched_files(tree: &Path) -> io::Result<Vec<String>> {
    let mut files = Vec::new();
    let mut dirs = vec![PathBuf::new()];
    while let Some(dir) = dirs.pop() {
        for entry in tree.join(&dir).read_dir()? {
            let entry = entry?;
            let path = dir.join(entry.file_name());
            if !entry.file_type()?.is_dir() {
                files.push(path.to_string_lossy().into());
            } else if is_searched(&path.to_string_lossy()) {
                dirs.push(path);
            }
        }
    }
    files.sort();
    Ok(files)
}

impl Sandbox {
    /// Adds to the pinned registries those that this host needs to provide the sandbox.
    pub(super) fn add_registries_of_host(&mut self) {
        // Images are built with it, and `workspace.packages` installed.
        if self.runtime.is_some() || self.docker.is_some() {
            self.pinned.registries.push(APT.into());
        }
        // The installer for conda-forge is then downloaded first.
        if self.pinned.registries.iter().any(|name| name == CONDA) && !has_micromamba(self) {
            self.pinned.registries.push(PYPI.into());
        }
    }
}

/// The listed hosts, and those of the `used` registries if the project allows detected ones.
pub(super) fn hosts_with(rules: &EgressRules, used: &[String]) -> Vec<String> {
    let detected = rules.detectable.iter().filter(|preset| used.contains(&preset.name));
    rules.hosts.iter().chain(detected.flat_map(|preset| &preset.hosts)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use stratavore_proto::v1::RegistryPreset;

    use super::*;

    #[test]
    fn x3_a_commit_decides_whatever_has_been_added_to_the_tree_since() {
        let dir = tempfile::tempdir().unwrap();
        let tree = dir.path();
        let git = Git(tree);
        fs::create_dir(tree.join("web")).unwrap();
        fs::write(tree.join("web/package.json"), "{}").unwrap();
        assert_eq!(used_registries(tree.into(), None, None).unwrap(), ["@npm"]);
        git.run("init -q", &[]).unwrap();
        git.run("add .", &[]).unwrap();
        git.run("-c user.name=test -c user.email=test@example.invalid commit -qm first", &[]).unwrap();
        fs::write(tree.join("Makefile"), "all:\n\tcargo publish\n").unwrap();
        assert_eq!(used_registries(tree.into(), None, None).unwrap(), ["@cargo", "@npm"]);
        assert_eq!(used_registries(tree.into(), git.commit_of("HEAD"), None).unwrap(), ["@npm"]);
    }

    #[test]
    fn x3_a_used_registry_is_reached_only_if_the_cluster_offers_it() {
        let preset =
            |name: &str| RegistryPreset { name: format!("@{name}"), hosts: vec![format!("{name}.test")] };
        let mut rules = EgressRules { hosts: vec!["listed.test".into()], ..EgressRules::default() };
        let used = ["@npm".to_owned(), "@github".to_owned()];
        assert_eq!(hosts_with(&rules, &used), ["listed.test"]);
        rules.detectable = vec![preset("npm"), preset("pypi")];
        assert_eq!(hosts_with(&rules, &used), ["listed.test", "npm.test"]);
    }
}
