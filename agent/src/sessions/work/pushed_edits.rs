//! Notices when the model undoes what a person has pushed.
//!
//! The commits say nothing about that, since they get copied, rebased and squashed, and the model may rework the person's lines. So an
//! edit counts as undone once its file has lost most of the words that it has brought.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use super::Steward;
use super::git::Git;

/// Of each push, and of the new files in which a missing one is looked for.
const FILES_MAX: usize = 200;
const FILE_BYTES_MAX: u64 = 4 << 20;

type Pieces = BTreeSet<Vec<u8>>;

fn words(content: &[u8]) -> Pieces {
    let is_separator = |byte: &u8| byte.is_ascii() && !byte.is_ascii_alphanumeric() && *byte != b'_';
    content.split(is_separator).filter(|word| !word.is_empty()).map(Vec::from).collect()
}

fn lines(content: &[u8]) -> Pieces {
    let all = content.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    all.filter(|line| !line.is_empty()).map(Vec::from).collect()
}

/// By what an edit is recognised in a later version of its file.
#[derive(Debug, PartialEq, Eq)]
enum Trace {
    NewWords(Pieces),
    /// Of an edit that uses only words that the file had.
    NewLines(Pieces),
    RemovedLines(Pieces),
}

impl Trace {
    /// `None` if the edit only moves or indents lines.
    fn of(old: &[u8], new: &[u8]) -> Option<Self> {
        let any = |pieces: Pieces| (!pieces.is_empty()).then_some(pieces);
        any(&words(new) - &words(old))
            .map(Self::NewWords)
            .or_else(|| any(&lines(new) - &lines(old)).map(Self::NewLines))
            .or_else(|| any(&lines(old) - &lines(new)).map(Self::RemovedLines))
    }

    fn is_in(&self, content: &[u8]) -> bool {
        let has_half = |own: &Pieces, found: &Pieces| 2 * own.intersection(found).count() >= own.len();
        match self {
            Self::NewWords(new) => has_half(new, &words(content)),
            Self::NewLines(new) => has_half(new, &lines(content)),
            Self::RemovedLines(removed) => !removed.is_subset(&lines(content)),
        }
    }
}

/// What one push has done to one file.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PushedEdit {
    path: PathBuf,
    tip: String,
    trace: Trace,
}

fn read(path: &Path) -> Option<Vec<u8>> {
    path.metadata().ok().filter(|file| file.is_file() && file.len() <= FILE_BYTES_MAX)?;
    fs::read(path).ok()
}

impl PushedEdit {
    /// Leaves out what the `target` branch has, since the push has merged that, or has been merged into it.
    fn read_all(git: Git<'_>, since: &str, tip: &str, target: Option<&str>) -> Vec<Self> {
        let paths = git.paths("diff -z --name-only --no-renames", &[since, tip, "--"]).unwrap_or_default();
        let edit = |path: PathBuf| {
            let content = |commit: &str| Some(git.file(commit, path.to_str()?).ok()?.unwrap_or_default());
            let trace = Trace::of(&content(since)?, &content(tip)?)?;
            let of_target = target.and_then(content).filter(|content| !content.is_empty());
            let is_own = of_target.is_none_or(|content| !trace.is_in(&content));
            is_own.then(|| Self { path, tip: tip.into(), trace })
        };
        paths.into_iter().take(FILES_MAX).filter_map(edit).collect()
    }

    fn is_kept(&self, git: Git<'_>) -> bool {
        if self.trace.is_in(&read(&git.0.join(&self.path)).unwrap_or_default()) {
            return true;
        }
        if matches!(self.trace, Trace::RemovedLines(_)) {
            return false;
        }
        // The model may have moved the code into a new file.
        let added = git.paths("diff -z --name-only --no-renames --diff-filter=A", &[&self.tip, "--"]);
        let untracked = git.paths("ls-files -zo --exclude-standard", &[]);
        let new_files = added.into_iter().chain(untracked).flatten().take(FILES_MAX);
        new_files.filter_map(|path| read(&git.0.join(path))).any(|content| self.trace.is_in(&content))
    }
}

impl Steward<'_> {
    /// Call it before the model's turn. An edit that is gone already was replaced by a person, or reported by an earlier run.
    pub(super) fn edits_to_watch(&self) -> Vec<PushedEdit> {
        let git = Git(&self.start.tree);
        let ranges = self.kept_ranges();
        let target = self.work.base_rule.as_ref().map(|rule| rule.tip.as_str());
        let all = ranges.iter().flat_map(|(since, tip)| PushedEdit::read_all(git, since, tip, target));
        all.filter(|edit| self.undone_edits.contains(edit) || edit.is_kept(git)).collect()
    }

    pub(super) fn note_undone(&mut self, mut watched: Vec<PushedEdit>) {
        watched.retain(|edit| !edit.is_kept(Git(&self.start.tree)));
        self.undone_edits = watched;
    }

    pub(super) fn undone_files(&self) -> Vec<String> {
        let paths = BTreeSet::from_iter(self.undone_edits.iter().map(|edit| &edit.path));
        paths.into_iter().map(|path| path.to_string_lossy().into()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edit_is_undone_only_if_most_of_it_is_gone() {
        let guard = "if items is None: return empty\nwork(items)";
        for (old, pushed, now, is_kept) in [
            ("work(items)", guard, guard, true),
            ("work(items)", guard, "if items is None:\n    return []\nwork(items, fast)", true),
            ("work(items)", guard, "work(items)", false),
            ("work(items)", guard, "if ready: work(items)", false),
            ("f(a)", "f(a, mine)", "f(a, theirs, mine)", true),
            ("f(a)", "f(a, mine)", "f(a, theirs)", false),
            ("a < b", "a <= b", "a <= b\nc", true),
            ("a < b", "a <= b", "a < b", false),
            ("a\nb", "a", "a\nc", true),
            ("a\nb", "a", "a\nb\nc", false),
            ("", "new", "", false),
        ] {
            let trace = Trace::of(old.as_bytes(), pushed.as_bytes()).unwrap();
            assert_eq!(trace.is_in(now.as_bytes()), is_kept, "{pushed:?} in {now:?}");
        }
        assert_eq!(Trace::of(b"a\nb", b"b\n  a"), None);
    }
}
