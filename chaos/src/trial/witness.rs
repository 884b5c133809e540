//! The script that stands on every host as `claude`, and notices a program that starts beside an earlier one or outside a sandbox.
//!
//! A sandbox is shown its directory read-only. So all files exist beforehand, the lock is taken on a file that is only read, and the
//! script leaves a mark by opening a file, which inotify reports.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};

/// Each launch sets this to its session's name. It is `none` in workflows and pull requests.
pub(super) const VARIABLE: &str = "TRIAL_SESSION";

/// A session's program and its children hold a lock that all hosts share.
const SCRIPT: &str = r#"#!/bin/sh
if [ "$1" != --version ] && [ "${TRIAL_SESSION-}" != none ]; then
  exec 9<"$0.locks/${TRIAL_SESSION:?}"
  flock -n 9 || : <"$0.marks/$TRIAL_SESSION.twice"
  [ ! -w "$0.locks" ] || : <"$0.marks/$TRIAL_SESSION.outside"
  [ ! -e ~/installed ] || [ "$(cat ~/installed/* | wc -l)" = 300 ] || : <"$0.marks/$TRIAL_SESSION.half"
fi
exec "$0.real" "$@"
"#;

#[derive(Debug)]
pub(super) struct Witness {
    /// Has the script. It comes first in the hosts' `PATH`.
    pub(super) directory: PathBuf,
    agent: PathBuf,
    openings: OwnedFd,
    marks: BTreeSet<String>,
}

impl Witness {
    /// The script goes on to run `agent`.
    pub(super) fn install(directory: &Path, agent: &Path, sessions: &[&str]) -> Self {
        let script = directory.join("claude");
        let (locks, marks) = (script.with_extension("locks"), script.with_extension("marks"));
        // A sandbox's user is another than the trial's.
        let open_to_all = |path: &Path| {
            fs::set_permissions(path, Permissions::from_mode(0o755)).expect("let sandboxes use the witness");
        };
        for made in [directory, locks.as_path(), marks.as_path()] {
            fs::create_dir_all(made).expect("make the witness's directories");
            open_to_all(made);
        }
        for name in sessions {
            let [twice, outside, half] =
                ["twice", "outside", "half"].map(|mark| marks.join(format!("{name}.{mark}")));
            for file in [locks.join(name), twice, outside, half] {
                File::create(&file).expect("make the witness's files");
                open_to_all(&file);
            }
        }
        fs::write(&script, SCRIPT).expect("install the witness");
        open_to_all(&script);
        symlink(agent, script.with_extension("real")).expect("link the coding agent");
        let openings = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).expect("start inotify");
        inotify::add_watch(&openings, &marks, WatchFlags::OPEN).expect("watch the witness's marks");
        Self { directory: directory.into(), agent: agent.into(), openings, marks: BTreeSet::new() }
    }

    /// The hosts' setting `agent.sandbox_paths`.
    pub(super) fn sandbox_paths(&self) -> String {
        format!("{},{}", self.directory.display(), self.agent.display())
    }

    pub(super) fn ran_beside_itself(&mut self, session: &str) -> bool {
        self.has_mark(&format!("{session}.twice"))
    }

    pub(super) fn ran_outside(&mut self, session: &str) -> bool {
        self.has_mark(&format!("{session}.outside"))
    }

    pub(super) fn had_half_an_environment(&mut self, session: &str) -> bool {
        self.has_mark(&format!("{session}.half"))
    }

    fn has_mark(&mut self, mark: &str) -> bool {
        let mut buffer = [MaybeUninit::<u8>::uninit(); 4096];
        let mut reader = inotify::Reader::new(&self.openings, &mut buffer);
        while let Ok(opening) = reader.next() {
            self.marks.extend(opening.file_name().map(|name| name.to_string_lossy().into_owned()));
        }
        self.marks.contains(mark)
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::ran::run;

    #[test]
    fn a_program_is_marked_only_if_an_earlier_one_still_lives() {
        let directory = tempfile::tempdir().unwrap();
        let mut witness = Witness::install(directory.path(), Path::new("/bin/sh"), &["a", "b"]);
        let script = directory.path().join("claude");
        let start = |session: &str, work: &str| {
            let mut command = Command::new("sh");
            run(command.arg(&script).args(["-c", work]).arg(&script).env(VARIABLE, session)).ok();
        };
        start("a", "true");
        start("a", "true");
        assert!(witness.ran_outside("a") && !witness.ran_outside("b"));
        start("b", r#"sh "$0" -c true; true"#);
        assert!(witness.ran_beside_itself("b") && !witness.ran_beside_itself("a"));
    }
}
