//! Reads the files that a project file refers to, or was derived from. It reads them where the project file itself was read: in a
//! commit, or in the tree.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use stratavore_proposal::FILE_BYTES_MAX;
use stratavore_settings::project::{Settings, Sources};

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
    pub(super) fn outdated(self, content: &[u8]) -> Vec<String> {
        if Sources::parse(content) == Ok(None) {
            return Vec::new();
        }
        let paths = match self.paths() {
            Ok(paths) => paths,
            Err(error) => {
                return vec![format!("the repository's files cannot be listed: {:.200}", error.to_string())];
            }
        };
        let (start, is_late) = (Instant::now(), Cell::new(false));
        let read = |path: &str| {
            is_late.set(start.elapsed() > COMPARISON_TIMEOUT);
            if is_late.get() { Err(io::ErrorKind::TimedOut.into()) } else { self.read(path) }
        };
        let mut differences = stratavore_proposal::outdated(content, &paths, &read);
        differences.truncate(DIFFERENCES_MAX);
        if is_late.get() { vec!["comparing it with CI took too long".into()] } else { differences }
    }

    fn read(self, path: &str) -> io::Result<Vec<u8>> {
        let missing = || io::Error::new(io::ErrorKind::NotFound, "the repository has no such file");
        if let Some(commit) = self.commit {
            return Git(self.tree).file(commit, path)?.ok_or_else(missing);
        }
        // Opening a pipe would block.
        let file =
            self.tree.join(path).canonicalize().ok().filter(|file| file.is_file()).ok_or_else(missing)?;
        if !file.starts_with(self.tree.canonicalize()?) {
            return Err(io::Error::other("it is a link to a file outside the repository"));
        }
        let mut content = Vec::new();
        File::open(file)?.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut content)?;
        Ok(content)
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
            format!("{} {:?} {problem}", settings.tools[&Tool::Node], files.outdated(FILE.as_bytes()))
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
