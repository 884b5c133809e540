//! Runs one turn of a task, keeps the commit message in step with the files, and asks about stray files.

use std::collections::BTreeSet;
use std::io;

use stratavore_adapter::answer::STRAYS_MARK;
use stratavore_adapter::mail::quoted;
use stratavore_adapter::{Kind, Task};
use stratavore_checkpoint::{Baseline, CACHE_NAMES};
use stratavore_journal::publishing::STATEMENT_FILE;
use stratavore_journal::{Verdict, commit_message};

use super::Steward;
use super::git::Git;
use super::guard::PROPOSED;
use super::strays::list;
use crate::isolation::say;

const SCRATCH_ENDINGS: [&str; 8] = [".bak", ".backup", ".orig", ".rej", ".swp", ".tmp", "~", "nohup.out"];
/// These count only as the first word of a path: `src/debug.rs` is ordinary code.
const SCRATCH_WORDS: [&str; 6] = ["debug", "repro", "reproduce", "scratch", "temp", "tmp"];

fn has_scratch_name(path: &str) -> bool {
    let first_word = path.split(|c: char| !c.is_alphabetic()).next().unwrap_or_default();
    SCRATCH_WORDS.contains(&first_word) || SCRATCH_ENDINGS.iter().any(|ending| path.ends_with(*ending))
}

/// What is uncommitted in a repository.
struct Status {
    head: Option<String>,
    modified: BTreeSet<String>,
    untracked: BTreeSet<String>,
}

impl Status {
    fn read(git: Git<'_>) -> Self {
        Self {
            head: git.commit_of("HEAD"),
            modified: list(git.0, "diff -z --name-only --no-renames HEAD --"),
            untracked: list(git.0, "ls-files -zo --exclude-standard"),
        }
    }

    fn has(&self, path: &str) -> bool {
        self.modified.contains(path) || self.untracked.contains(path)
    }

    /// Whether the model has made a commit since `before`, and has left no further tracked file modified.
    fn is_committed_since(&self, before: &Self, git: Git<'_>) -> bool {
        let known = Vec::from_iter(before.head.as_deref().into_iter().chain(["--"]));
        self.head != before.head
            && self.modified.is_subset(&before.modified)
            && git.run("rev-list -1 HEAD --not --remotes", &known).is_ok_and(|own| !own.is_empty())
    }
}

/// The commit message of an earlier turn, while the model works.
pub(super) struct EarlierMessage {
    text: String,
    files: Option<Baseline>,
}

impl Steward<'_> {
    /// Keeps the result file out of checkpoints and of the model's own commits.
    pub(super) fn ignore_statement(&self) {
        if self.work.prepares_pull(self.start)
            && let Err(error) = Git(&self.start.tree).exclude([STATEMENT_FILE.to_owned()])
        {
            say(&format!("cannot make git ignore {STATEMENT_FILE}: {error}"));
        }
    }

    /// Checkpoints leave caches out. This keeps them out of the model's own commits too.
    pub(super) fn ignore_caches(&self) {
        if (self.work.is_task || self.work.publishing.is_some())
            && self.delivers_commit()
            && let Err(error) = Git(&self.start.tree).exclude(CACHE_NAMES.map(String::from))
        {
            say(&format!("cannot make git ignore caches: {error}"));
        }
    }

    /// Call it before the program runs, so that `pull` finds no outdated message if the turn is interrupted.
    pub(super) fn suspend_message(&mut self) -> Option<EarlierMessage> {
        let is_pulled = self.work.publishing.is_none();
        let text = self.report.statement.commit_message.take_if(|_| is_pulled)?;
        self.save_report();
        Some(EarlierMessage { text, files: self.fingerprint() })
    }

    /// The earlier message still holds if the model has neither replaced it nor changed a file.
    pub(super) fn restore_message(&mut self, earlier: Option<EarlierMessage>) {
        if let Some(EarlierMessage { text, files }) = earlier
            && self.report.statement.commit_message.is_none()
            && files == self.fingerprint()
        {
            self.report.statement.commit_message = Some(text);
            self.save_report();
        }
    }

    /// Returns the program's exit code, and the stray files for [`Self::finish_turn`].
    pub(super) fn run_turn(
        &mut self,
        task: &mut Task,
        message: Option<String>,
    ) -> io::Result<(u8, Vec<String>)> {
        let is_resolving = self.work.only_merges() && !self.update_conflicts().is_empty();
        let mut earlier = self.suspend_message();
        let outcome = self.run_and_find_strays(task, message)?;
        // Resolving the conflicts of an update leaves the change what it was.
        earlier.iter_mut().filter(|_| is_resolving).for_each(|earlier| earlier.files = self.fingerprint());
        self.restore_message(earlier);
        Ok(outcome)
    }

    /// Asks about stray files, unless they will not be published. Call it once the turn's kind is known. Returns the exit code.
    pub(super) fn finish_turn(&mut self, task: &mut Task, strays: &[String]) -> io::Result<u8> {
        let mut code = 0;
        if !strays.is_empty() && task.takes_messages() && !self.holds_back() {
            // The reply does not turn a change into an answer.
            let kind = self.report.statement.kind;
            code = self.run_and_find_strays(task, Some(question(strays)))?.0;
            self.report.statement.kind = kind;
        }
        let reminder = format!(
            "after any edit, you must state commit_message in {STATEMENT_FILE} again, for the whole uncommitted diff"
        );
        if self.report.statement.commit_message.is_some() && !self.notes.contains(&reminder) {
            self.notes.push(reminder);
        }
        Ok(code)
    }

    /// Returns the exit code and the new stray files. Those of earlier turns are not returned, so the model is asked once about each.
    fn run_and_find_strays(
        &mut self,
        task: &mut Task,
        message: Option<String>,
    ) -> io::Result<(u8, Vec<String>)> {
        let start = self.start;
        let git = Git(&start.tree);
        let before = (self.takes_statements() && start.kind != Kind::Command).then(|| Status::read(git));
        let stated_before = self.report.statement.commit_message.clone();
        let mut code = self.watch(|| task.run(message))?;
        if let Some(complaint) = self.take_statement().filter(|_| code == 0 && task.takes_messages()) {
            code = self.watch(|| task.run(Some(complaint)))?;
            self.take_statement();
        }
        let Some(before) = before else { return Ok((code, Vec::new())) };
        let now = Status::read(git);
        let is_committed = now.is_committed_since(&before, git);
        if is_committed {
            self.drop_used_message(stated_before.as_deref());
        }
        let is_unexplained = is_committed && self.report.statement.commit_message.is_none();
        let mut strays = Vec::from_iter(now.untracked.iter().filter(|path| !before.has(path)).cloned());
        // Worktrees and proposed settings have their own handling.
        strays.retain(|path| !path.ends_with('/') && !path.ends_with(PROPOSED));
        strays.retain(|path| is_unexplained || has_scratch_name(path));
        self.strays.scratch.retain(|path| now.has(path));
        self.strays.scratch.extend_from_slice(&strays);
        self.save(&Verdict::default());
        Ok((code, strays))
    }

    /// After the model's own commit, a message that is older or has the same subject does not describe the remaining files.
    fn drop_used_message(&mut self, stated_before: Option<&str>) {
        let subject = Git(&self.start.tree).run("log -1 --no-show-signature --format=%s", &[]).ok();
        let is_used = |text: &mut String| {
            Some(text.as_str()) == stated_before || text.lines().next() == subject.as_deref()
        };
        if self.report.statement.commit_message.take_if(is_used).is_some() {
            self.save_report();
        }
    }

    /// The commit's subject if only stray files are uncommitted.
    pub(super) fn subject_for_strays(&self) -> Option<String> {
        let status = (!self.strays.scratch.is_empty()).then(|| Status::read(Git(&self.start.tree)))?;
        commit_message::for_strays(
            &Vec::from_iter(&status.modified | &status.untracked),
            &self.strays.scratch,
        )
    }
}

fn question(strays: &[String]) -> String {
    format!(
        "{STRAYS_MARK} These new files are untracked, and will be committed if they stay:\n{}\nDelete those that are not part of your \
         work, or move them to /tmp. Commit the others, or cover them with commit_message in {STATEMENT_FILE}. Edit nothing else, and \
         say in one sentence what you did.",
        quoted(&commit_message::list(strays))
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scratch_names_are_told_from_ordinary_ones() {
        for path in ["repro.py", "reproduce_issue.py", "debug2.js", "tmp/out", "src/lib.rs.orig", "src/a.c~"]
        {
            assert!(has_scratch_name(path), "{path}");
        }
        for path in ["src/debug.rs", "templates/a.html", "debugger.py", "tests/repro_12.py", ".gitignore"] {
            assert!(!has_scratch_name(path), "{path}");
        }
    }
}
