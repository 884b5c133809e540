//! Runs all checks once, on the files that will be handed on.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use stratavore_journal::Verdict;
use stratavore_proto::CheckState;

use super::git::{Git, names};
use super::{Purpose, Steward, base_trial, checks, strays};
use crate::isolation::say;
use crate::sessions::core::verdict::Finding;
use crate::sessions::journal::redact;

pub(super) const DEFAULT_TIMEOUT: Duration = Duration::from_mins(30);

impl Steward<'_> {
    /// After an error the tree may have the base's files, so nothing must be committed.
    pub(super) fn check(&mut self, round: u32) -> io::Result<Vec<Finding>> {
        if !self.work.has_check_commands() || self.branch().is_some_and(|branch| !branch.has_changes()) {
            return Ok(Vec::new());
        }
        self.save(&Verdict { state: CheckState::Running, round, ..Verdict::default() });
        // In the project's own directory, the work stays in its worktree.
        let top = stratavore_checkpoint::work_directory(&self.start.tree, self.work.terms.baseline.as_ref())
            .map_err(io::Error::other)?;
        if let Some(worktree) = top.strip_prefix(&self.start.tree).ok().filter(|_| top != self.start.tree) {
            say(&format!("the work is in {}, so the checks run there", worktree.display()));
        }
        let untracked = strays::untracked(&self.start.tree);
        let mut files = Files::of(&top);
        let mut findings = self.run_checks(&top);
        let mut changed = files.take_changed();
        // A formatter or a generator has made files that no check has seen.
        if !changed.is_empty() && findings.iter().any(|found| found.result.failure.is_empty()) {
            say(&format!("{} changed during the checks, so they run again", names(&changed)));
            findings = self.run_checks(&top);
            changed = files.take_changed();
        } else {
            changed.clear();
        }
        self.rewritten = changed.iter().map(|path| path.display().to_string()).collect();
        self.note_by_products(&untracked);
        self.compare_with_base(&mut findings)?;
        let unreadable =
            |why| Finding::new(stratavore_settings::project::NAME, format!("is invalid: {why}"), None);
        findings.splice(..0, self.work.terms.problem.as_ref().map(unreadable));
        Ok(findings)
    }

    /// Those of the project come first.
    pub(super) fn run_checks(&self, top: &Path) -> Vec<Finding> {
        if let Err(finding) = self.ensure_services() {
            return vec![finding];
        }
        let working_dir = self.start.working_dir();
        let below_top =
            top.join(working_dir.strip_prefix(&self.start.tree).unwrap_or_else(|_| Path::new("")));
        let of_launch = self.work.checks.iter().map(|command| (command, below_top.as_path()));
        // The warden reports on trials, several of which may run at once.
        let say = |text: &str| (self.work.purpose == Purpose::Session).then(|| say(text));
        let run = |(command, dir): (&String, &Path)| {
            say(&redact(&self.secrets, format!("checking: {command}")));
            let found = checks::run(command, dir, self.timeout(), &self.secrets);
            let failure = &found.result.failure;
            say(&format!("the check {}", if failure.is_empty() { "has passed" } else { failure }));
            found
        };
        self.work.checks_of_project().map(|command| (command, top)).chain(of_launch).map(run).collect()
    }

    fn timeout(&self) -> Duration {
        self.work.terms.checks.timeout.unwrap_or(DEFAULT_TIMEOUT)
    }

    /// Marks the project's checks that are known to fail without the session's changes (rule G6). A check of the launch says what
    /// the task is to achieve, so it is expected to.
    fn compare_with_base(&mut self, findings: &mut [Finding]) -> io::Result<()> {
        let Some(last) = findings
            .iter()
            .take(self.work.checks_of_project().count())
            .rposition(|found| found.is_conclusive)
        else {
            return Ok(());
        };
        let Some(base) = self.branch().and_then(|branch| branch.fork_point()) else { return Ok(()) };
        if self.fails_on_base.get(&base).is_none_or(|known| known.len() <= last) {
            say("trying the checks without the session's changes");
            let git = Git(&self.start.tree);
            // The earlier ones run too, since one may build what the next tests.
            let commands = self.work.checks_of_project().take(last + 1);
            let trial = || {
                // A service can be built from the session's files.
                if self.ensure_services().is_err() {
                    return Vec::new();
                }
                commands
                    .map(|command| checks::run(command, git.0, self.timeout(), &[]).is_conclusive)
                    .collect()
            };
            match base_trial::run(git, &self.start.dir, &base, trial) {
                Ok(failures) => drop(self.fails_on_base.insert(base.clone(), failures)),
                Err(error) => say(&format!("the checks cannot be tried on the base: {error}")),
            }
            base_trial::recover(git)?;
            if let Err(finding) = self.ensure_services() {
                self.notes.push(format!("{} {}", finding.result.command, finding.result.failure));
            }
        }
        for (found, fails) in findings.iter_mut().zip(self.fails_on_base.get(&base).into_iter().flatten()) {
            found.result.fails_on_base = found.is_conclusive && *fails;
            if found.result.fails_on_base {
                say(&format!("this check fails on the base too: {}", found.result.command));
            }
        }
        Ok(())
    }
}

/// The files of a tree that git does not ignore, each with the time of its last change.
struct Files<'a> {
    top: &'a Path,
    times: Vec<(PathBuf, Option<SystemTime>)>,
}

impl<'a> Files<'a> {
    fn of(top: &'a Path) -> Self {
        let paths = Git(top).paths("ls-files -zco --exclude-standard", &[]).unwrap_or_else(|_| walk(top));
        let mut files = Self { top, times: paths.into_iter().map(|path| (path, None)).collect() };
        files.take_changed();
        files
    }

    /// Those that were written or removed since the last call.
    fn take_changed(&mut self) -> Vec<PathBuf> {
        let mut changed = Vec::new();
        for (path, known) in &mut self.times {
            let file = self.top.join(&path).symlink_metadata().ok().filter(|found| !found.is_dir());
            let time = file.and_then(|file| file.modified().ok());
            changed.extend((std::mem::replace(known, time) != time).then(|| path.clone()));
        }
        changed
    }
}

/// For a tree without a repository. Nothing says there what is a product of the build, so the usual folders for those are left out.
fn walk(top: &Path) -> Vec<PathBuf> {
    const PRODUCTS: [&str; 5] = ["node_modules", "target", "build", "dist", "__pycache__"];
    let mut files = Vec::new();
    let mut folders = vec![PathBuf::new()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(top.join(&folder)).into_iter().flatten().flatten() {
            let name = entry.file_name();
            if !entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                files.push(folder.join(name));
            } else if name.to_str().is_none_or(|name| !name.starts_with('.') && !PRODUCTS.contains(&name)) {
                folders.push(folder.join(name));
            }
        }
    }
    files
}
