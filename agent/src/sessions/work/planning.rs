//! A run that proposes a plan. The model keeps its permissions, so that it can try things out, and its edits are discarded afterwards.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use stratavore_adapter::Start;
use stratavore_adapter::mail::NOTICE_MARK;
use stratavore_settings::remove::force_remove_dir;

use super::snapshot::{Edits, Snapshot, is_disk_full};
use super::{Steward, Work};
use crate::isolation::say;
use crate::machine::disk::is_no_space;
use crate::sessions::core::plan_steps;
use crate::sessions::journal::redact;

const REQUEST: &str = "The user wants a plan first, and has not approved one yet. Investigate as much as you need, but change \
    no file in the repository, since every edit and commit is discarded. Do not use a tool to enter or leave a plan mode. End your \
    turn with the whole plan, which says \
    what you would change and where, how you would test it, and what is risky or unclear. The user sees only that last message, \
    so give the whole plan again after a correction or a question. Until you are told that planning is over, treat every \
    message as a correction, even one that agrees.";
const NAMED_MAX: usize = 20;

/// In the private home. The host agent has a shared lock on it for each command of a person.
pub(in crate::sessions) const PERSON_LOCK_FILE: &str = "person.lock";
/// In the part of the private home that each run begins without. It has the following files.
const FOLDER: &str = "run/planning";
const LOCK_FILE: &str = "lock";
const ENDED_FILE: &str = "ended";
const DISCARDED_FILE: &str = "discarded.json";
const SNAPSHOT: &str = "snapshot";

/// Asks for the plan in the run's first message. A system prompt would have to change with the approval, and the provider's cache
/// of the conversation would be lost. `begins` says that the conversation begins with this run.
pub(in crate::sessions) fn ask_for_plan(start: &mut Start, work: &Work, begins: bool) {
    let offer = if work.may_propose_steps() { plan_steps::OFFER } else { "" };
    let request = format!("{NOTICE_MARK}{REQUEST} {offer}");
    let place = match &mut start.message {
        _ if start.mail.is_on => &mut start.mail.notice,
        Some(message) if !begins => message,
        _ => &mut start.briefing,
    };
    *place = format!("{}\n\n{place}", request.trim_end()).trim_end().into();
}

impl Work {
    pub(in crate::sessions) const fn may_propose_steps(&self) -> bool {
        self.is_planning && self.publishing.is_some()
    }
}

/// Tells people and the model. `None` without any `edits`.
pub(in crate::sessions) fn describe_discarded(edits: &[String]) -> Option<String> {
    (!edits.is_empty())
        .then(|| format!("these edits were made while planning, and were discarded: {}", edits.join(", ")))
}

/// Keeps the tree of a run as it was before the model began. The entry point and the host agent share it through files.
#[derive(Debug)]
pub(in crate::sessions) struct Planning<'a> {
    tree: &'a Path,
    home: &'a Path,
}

impl<'a> Planning<'a> {
    pub(in crate::sessions) const fn new(tree: &'a Path, home: &'a Path) -> Self {
        Self { tree, home }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.join(FOLDER).join(name)
    }

    /// `None` before the model has begun, and after the end.
    fn lock(&self) -> io::Result<Option<File>> {
        let lock = match File::options().append(true).open(self.path(LOCK_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            lock => lock?,
        };
        lock.lock()?;
        Ok((!self.path(ENDED_FILE).exists()).then_some(lock))
    }

    fn begin(&self) -> io::Result<()> {
        force_remove_dir(&self.home.join(FOLDER))?;
        fs::create_dir_all(self.home.join(FOLDER))?;
        File::create(self.path(LOCK_FILE))?;
        self.resume()
    }

    /// Makes the tree as it is now the one to return to.
    pub(in crate::sessions) fn resume(&self) -> io::Result<()> {
        let Some(_lock) = self.lock()? else { return Ok(()) };
        self.forget_snapshot()?;
        let new = self.path(SNAPSHOT).with_extension("new");
        force_remove_dir(&new)?;
        Snapshot::take(self.tree, &new)?;
        fs::rename(new, self.path(SNAPSHOT))
    }

    /// Discards the edits so far. Those from now on stay, until [`Self::resume`].
    pub(in crate::sessions) fn pause(&self) -> io::Result<()> {
        let Some(_lock) = self.lock()? else { return Ok(()) };
        let discarded = self.discard();
        // Also after an error, since a person may edit the files next.
        self.forget_snapshot().and(discarded)
    }

    /// After an error that says that the disk is full, planning has not ended, and this must be called again.
    pub(in crate::sessions) fn end(&self) -> io::Result<()> {
        let Some(_lock) = self.lock()? else { return Ok(()) };
        let discarded = self.discard();
        if discarded.as_ref().is_err_and(is_no_space) {
            return discarded;
        }
        self.forget_snapshot()?;
        File::create(self.path(ENDED_FILE))?;
        discarded
    }

    pub(in crate::sessions) fn has_edits(&self) -> io::Result<bool> {
        let Some(_lock) = self.lock()? else { return Ok(false) };
        self.snapshot()?.map_or(Ok(false), |snapshot| snapshot.has_edits())
    }

    /// Names what this run has discarded.
    pub(in crate::sessions) fn discarded(&self) -> Vec<String> {
        let all = self.all_discarded();
        let shorten = |name: &String| format!("{:.120}", name.replace(char::is_control, "?"));
        let rest = (all.len() > NAMED_MAX).then(|| format!("and {} more", all.len() - NAMED_MAX));
        all.iter().take(NAMED_MAX).map(shorten).chain(rest).collect()
    }

    fn all_discarded(&self) -> BTreeSet<String> {
        serde_json::from_slice(&fs::read(self.path(DISCARDED_FILE)).unwrap_or_default()).unwrap_or_default()
    }

    /// `None` while a person's command is open, because nothing tells its edits from the model's.
    fn snapshot(&self) -> io::Result<Option<Snapshot>> {
        let has_person =
            File::open(self.home.join(PERSON_LOCK_FILE)).is_ok_and(|lock| lock.try_lock().is_err());
        if has_person || !self.path(SNAPSHOT).exists() {
            return Ok(None);
        }
        Snapshot::open(self.tree, &self.path(SNAPSHOT)).map(Some)
    }

    fn restore(&self, edits: &mut Edits) -> io::Result<()> {
        let Some(snapshot) = self.snapshot()? else { return Ok(()) };
        let mut restored = snapshot.restore(edits);
        if restored.as_ref().is_err_and(|error| is_no_space(error) || is_disk_full(self.home)) {
            restored = snapshot.make_room(edits).and_then(|()| snapshot.restore(edits));
        }
        restored
            .map_err(|error| if is_disk_full(self.home) { io::ErrorKind::StorageFull.into() } else { error })
    }

    fn discard(&self) -> io::Result<()> {
        let mut edits = Edits::default();
        let restored = self.restore(&mut edits);
        let mut names = self.all_discarded();
        names.extend(edits.files.iter().map(|path| path.display().to_string()));
        names.extend(edits.has_moved_refs.then(|| "commits or branches".to_owned()));
        restored.and(fs::write(self.path(DISCARDED_FILE), serde_json::to_vec(&names)?))
    }

    /// Half of a snapshot would take earlier work for edits.
    fn forget_snapshot(&self) -> io::Result<()> {
        let old = self.path(SNAPSHOT).with_extension("old");
        force_remove_dir(&old)?;
        if self.path(SNAPSHOT).exists() {
            fs::rename(self.path(SNAPSHOT), &old)?;
        }
        force_remove_dir(&old)
    }
}

impl Steward<'_> {
    pub(super) fn run_planning(mut self, start: &Start) -> io::Result<u8> {
        let planning = Planning::new(&start.tree, &start.dir);
        // Launches keep a plan out of the project's own directory, where any edit may be a person's.
        if self.work.owns_tree {
            planning.begin().map_err(|error| {
                io::Error::other(format!("the files cannot be kept from changing while it plans: {error}"))
            })?;
        }
        let code = self.watch(|| stratavore_adapter::run(start));
        self.take_statement();
        // A title or description of the plan must not become that of the pull request.
        self.report.statement = Default::default();
        let problem = planning
            .end()
            .err()
            // The host agent then discards them, before it stores the files.
            .filter(|error| !is_no_space(error))
            .map(|error| format!("the edits made while planning cannot all be discarded: {error}"));
        for note in describe_discarded(&planning.discarded()).into_iter().chain(problem) {
            let note = redact(&self.secrets, note);
            say(&note);
            self.report.notes.push(note);
        }
        self.strays.refs.clone_from(&self.work.strays.refs);
        self.save(&Default::default());
        self.finish_report();
        code
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_request_is_in_a_message_and_never_in_the_system_prompt() {
        for (has_driver, begins, expected) in
            [(true, true, 0), (true, false, 0), (false, true, 1), (false, false, 2)]
        {
            let mut start = Start { message: Some("Use a map.".into()), ..Start::default() };
            start.mail.is_on = has_driver;
            ask_for_plan(&mut start, &Work::default(), begins);
            let places = [start.mail.notice, start.briefing, start.message.unwrap()];
            assert_eq!(places.iter().position(|text| text.contains(REQUEST)), Some(expected));
            assert!(places[2].ends_with("Use a map.") && start.instructions.is_empty());
        }
    }

    #[test]
    fn what_changes_while_a_person_has_a_command_open_is_never_discarded() {
        let (tree, home) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let planning = Planning::new(tree.path(), home.path());
        let write = |name: &str| fs::write(tree.path().join(name), "").unwrap();
        let open_command = || {
            planning.pause().unwrap();
            let lock = File::create(home.path().join(PERSON_LOCK_FILE)).unwrap();
            lock.lock_shared().unwrap();
            lock
        };
        planning.begin().unwrap();
        write("model-1");
        let first = open_command();
        write("person-1");
        let second = open_command();
        planning.resume().unwrap();
        first.unlock().unwrap();
        write("person-2");
        assert!(!planning.has_edits().unwrap());
        planning.resume().unwrap();
        second.unlock().unwrap();
        write("model-2");
        assert!(planning.has_edits().unwrap());
        planning.end().unwrap();

        planning.resume().unwrap();
        write("person-3");
        planning.end().unwrap();
        assert_eq!(planning.discarded(), ["model-1", "model-2"]);
        let left =
            BTreeSet::from_iter(tree.path().read_dir().unwrap().map(|entry| entry.unwrap().file_name()));
        assert_eq!(Vec::from_iter(left), ["person-1", "person-2", "person-3"]);
    }
}
