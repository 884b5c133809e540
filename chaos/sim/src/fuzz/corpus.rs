//! Stores the fuzzer's inputs: one directory for each target, and one small file for each input.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;

use super::{Target, hash};

/// File name prefixes that say where an input came from.
const EXAMPLE: &str = "example";
const FAILED: &str = "failed";

/// A directory of corpora.
#[derive(Debug, Clone)]
pub struct Corpus(PathBuf);

/// One stored input.
#[derive(Debug, Clone)]
pub struct Input {
    pub path: PathBuf,
    pub bytes: Vec<u8>,
}

impl Corpus {
    /// The corpus in the repository.
    #[must_use]
    pub fn committed() -> Self {
        Self(Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus"))
    }

    /// A corpus in another directory.
    #[must_use]
    pub fn at(path: &Path) -> Self {
        Self(path.to_owned())
    }

    /// The names of the targets that have a directory in this corpus.
    pub fn targets(&self) -> anyhow::Result<Vec<String>> {
        let mut names = Vec::new();
        for dir in self.0.read_dir().with_context(|| format!("{} cannot be read", self.0.display()))? {
            names.push(dir?.file_name().to_string_lossy().into_owned());
        }
        names.sort();
        Ok(names)
    }

    /// The stored inputs of `target`, sorted by name; none if it has no directory.
    pub fn of(&self, target: &Target) -> anyhow::Result<Vec<Input>> {
        let Ok(files) = self.0.join(target.name).read_dir() else { return Ok(Vec::new()) };
        let mut inputs = Vec::new();
        for file in files {
            let path = file?.path();
            let bytes = fs::read(&path).with_context(|| format!("{} cannot be read", path.display()))?;
            inputs.push(Input { path, bytes });
        }
        inputs.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(inputs)
    }

    /// Stores a failing input, so that every later run tries it as a regression test.
    pub fn keep_failed(&self, target: &Target, bytes: &[u8]) -> anyhow::Result<PathBuf> {
        self.write(target, &format!("{FAILED}-{:016x}", hash(bytes)), bytes)
    }

    /// Writes the examples of `target` again, and returns their number.
    pub fn write_examples(&self, target: &Target) -> anyhow::Result<usize> {
        let examples = (target.examples)();
        for (number, bytes) in examples.iter().enumerate() {
            self.write(target, &format!("{EXAMPLE}-{number:02}"), bytes)?;
        }
        Ok(examples.len())
    }

    fn write(&self, target: &Target, name: &str, bytes: &[u8]) -> anyhow::Result<PathBuf> {
        let path = self.0.join(target.name).join(name);
        let write = || {
            fs::create_dir_all(self.0.join(target.name))?;
            fs::write(&path, bytes)
        };
        write().with_context(|| format!("{} cannot be written", path.display()))?;
        Ok(path)
    }
}
