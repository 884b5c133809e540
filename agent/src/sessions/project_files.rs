//! Reads the files that a project file refers to, or was derived from. It reads them where the project file itself was read: in a
//! commit, or in the tree.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use stratavore_proposal::{Comparison, FILE_BYTES_MAX, Proposal};
use stratavore_settings::project::{NAME, Settings};

use super::Error;
use super::work::Git;

/// Well within the timeout of a job, whose failure would end the session.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(15);
const DIFFERENCES_MAX: usize = 50;

#[derive(Debug, Clone, Copy)]
pub(super) struct ProjectFiles<'a> {
    pub(super) tree: &'a Path,
    /// `None` stands for the files in the tree.
    pub(super) commit: Option<&'a str>,
}

impl ProjectFiles<'_> {
    pub(super) fn read_versions(self, mut settings: Settings) -> Settings {
        stratavore_proposal::read_version_files(&mut settings, &|path| self.read(path));
        settings
    }

    /// How the files differ from what the project file with this `content` was derived from.
    pub(super) fn compare(self, content: &[u8]) -> Comparison {
        let unknown = |why: String| Comparison { differences: vec![why], ..Comparison::default() };
        let paths = match self.paths() {
            Ok(paths) => paths,
            Err(error) => {
                return unknown(format!(
                    "the repository's files cannot be listed: {:.200}",
                    error.to_string()
                ));
            }
        };
        let (start, is_late) = (Instant::now(), Cell::new(false));
        let read = |path: &str| {
            is_late.set(start.elapsed() > COMPARISON_TIMEOUT);
            if is_late.get() { Err(io::ErrorKind::TimedOut.into()) } else { self.read(path) }
        };
        let mut comparison = stratavore_proposal::compare(content, &paths, &read);
        comparison.differences.truncate(DIFFERENCES_MAX);
        if is_late.get() { unknown("comparing it with CI took too long".into()) } else { comparison }
    }

    /// Whether one of these files, or the project file, is not as the tree's commit has it.
    pub(super) fn has_uncommitted(self, sources: &BTreeSet<String>) -> bool {
        if self.commit.is_some() || !self.tree.join(".git").exists() {
            return false;
        }
        let is_source = |path: &str| sources.contains(path) || path == NAME;
        ["diff -z --name-only --no-renames HEAD --", "ls-files -zo --exclude-standard"].into_iter().any(
            |words| {
                Git(self.tree)
                    .run(words, &[])
                    .is_ok_and(|listing| listing.split_terminator('\0').any(is_source))
            },
        )
    }

    fn read(self, path: &str) -> io::Result<Vec<u8>> {
        if let Some(commit) = self.commit {
            return Git(self.tree).file(commit, path)?.ok_or_else(missing);
        }
        let mut content = Vec::new();
        File::open(self.resolve(path)?)?.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut content)?;
        Ok(content)
    }

    fn resolve(self, path: &str) -> io::Result<PathBuf> {
        // Opening a pipe would block.
        let file =
            self.tree.join(path).canonicalize().ok().filter(|file| file.is_file()).ok_or_else(missing)?;
        match file.strip_prefix(self.tree.canonicalize()?) {
            Ok(below) => Ok(self.tree.join(below)),
            Err(_) => Err(io::Error::other("it is a link to a file outside the repository")),
        }
    }

    fn paths(self) -> io::Result<BTreeSet<String>> {
        let git = Git(self.tree);
        let listing = match self.commit {
            Some(commit) => git.run("ls-tree -rz --name-only", &[commit])?,
            None if self.tree.join(".git").exists() => {
                git.run("ls-files -z --cached --others --exclude-standard", &[])?
            }
            None => return self.paths_without_git(),
        };
        let exists = |path: &&str| self.commit.is_some() || self.tree.join(path).is_file();
        Ok(listing.split_terminator('\0').filter(exists).map(String::from).collect())
    }

    fn paths_without_git(self) -> io::Result<BTreeSet<String>> {
        let mut paths = BTreeSet::new();
        let mut dirs = vec![PathBuf::new()];
        while let Some(dir) = dirs.pop() {
            for entry in self.tree.join(&dir).read_dir()? {
                let entry = entry?;
                let path = dir.join(entry.file_name());
                if !entry.file_type()?.is_dir() {
                    paths.insert(path.to_string_lossy().into());
                } else if !["node_modules", ".venv"].iter().any(|name| path.ends_with(name)) {
                    dirs.push(path);
                }
            }
        }
        Ok(paths)
    }
}

fn missing() -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, "the repository has no such file")
}

/// A job, like the next two: the files that git does not ignore.
pub(super) fn project_paths(tree: PathBuf) -> Result<BTreeSet<String>, Error> {
    Ok(ProjectFiles { tree: &tree, commit: None }.paths()?)
}

/// Where one of those is, after links within the tree.
pub(super) fn project_path(tree: PathBuf, path: String) -> Result<PathBuf, Error> {
    Ok(ProjectFiles { tree: &tree, commit: None }.resolve(&path)?)
}

/// What the rules make of the tree's project file, or else of the `stored` one.
pub(super) fn first_draft(tree: PathBuf, stored: Option<String>) -> Result<String, Error> {
    let files = ProjectFiles { tree: &tree, commit: None };
    let own = files.read(NAME).ok().and_then(|content| String::from_utf8(content).ok());
    let existing = stored.or(own).unwrap_or_default();
    let update = Proposal::of(&files.paths()?, &|path| files.read(path)).update(&existing);
    Ok(update.map_or(existing, |update| update.text))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use stratavore_settings::project::Tool;

    use super::*;

    const FILE: &str = "workspace: {tools: {node: .nvmrc}}\nsources: {gates: []}";

    #[test]
    fn a_commit_decides_whatever_the_tree_has_since() {
        let (dir, outside) = (tempfile::tempdir().unwrap(), tempfile::NamedTempFile::new().unwrap());
        let tree = dir.path();
        let found = |commit| {
            let files = ProjectFiles { tree, commit };
            let settings = files.read_versions(Settings::parse(FILE.as_bytes()).unwrap());
            let problem = settings.version_files[&Tool::Node].problem.clone().unwrap_or_default();
            format!(
                "{} {:?} {problem}",
                settings.tools[&Tool::Node],
                files.compare(FILE.as_bytes()).differences
            )
        };
        assert!(found(None).starts_with("* [] .nvmrc cannot be read: the repository has no such file"));
        fs::write(tree.join(".nvmrc"), "v20\r\n").unwrap();
        let git = Git(tree);
        for command in
            ["init -q", "add .", "-c user.name=test -c user.email=test@example.invalid commit -qm first"]
        {
            git.run(command, &[]).unwrap();
        }
        fs::write(tree.join(".nvmrc"), "22").unwrap();
        fs::write(tree.join(".gitlab-ci.yml"), "test: {script: npm test}").unwrap();
        assert_eq!(found(Some("HEAD")), "20 [] ");
        let changed = "22 [\".gitlab-ci.yml now runs `npm test`\"] ";
        assert_eq!(found(None), changed);
        fs::remove_dir_all(tree.join(".git")).unwrap();
        assert_eq!(found(None), changed);
        fs::remove_file(tree.join(".nvmrc")).unwrap();
        std::os::unix::fs::symlink(outside.path(), tree.join(".nvmrc")).unwrap();
        assert!(found(None).contains("a link to a file outside the repository"));
    }
}
