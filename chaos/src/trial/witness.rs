//! The script that stands on every host as `claude`, and notices a program that runs beside an earlier one or outside a sandbox.
//!
//! A sandbox is shown its directory read-only. So all files exist beforehand, the lock is taken on a file that is only read, and the
//! script leaves a mark by opening a file, which inotify reports.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io::Write;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::thread::{sleep, spawn};
use std::time::Duration;

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use rustix::fs::{CWD, FileType, Mode, mknodat};

use crate::processes;

/// Each launch sets this to its session's name. It is `none` in workflows, pull requests and the tasks of `steps`.
pub(super) const VARIABLE: &str = "TRIAL_SESSION";

/// The pause between two looks at the frozen processes of an earlier program.
const WATCH_PAUSE: Duration = Duration::from_millis(10);

/// A session's program and its children hold a lock that all hosts share. One that finds it taken waits at a pipe for [`guard`].
const SCRIPT: &str = r#"#!/bin/sh
if [ "$1" != --version ] && [ "${TRIAL_SESSION-}" != none ]; then
  exec 9<"$0.locks/${TRIAL_SESSION:?}"
  flock -n 9 || { exec 9<&-; read -r _ <"$0.locks/$TRIAL_SESSION.door"; exec 9<"$0.locks/$TRIAL_SESSION"; }
  flock -s 9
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
            let (lock, door) = (locks.join(name), locks.join(format!("{name}.door")));
            for file in [&lock, &twice, &outside, &half] {
                File::create(file).expect("make the witness's files");
                open_to_all(file);
            }
            mknodat(CWD, &door, FileType::Fifo, Mode::RWXU, 0).expect("make the witness's pipe");
            open_to_all(&door);
            spawn(move || guard(&door, &lock, &twice));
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

/// Looks at the earlier programs whenever a new one waits at the door. Leaves the mark unless they are frozen, and stay so until
/// they die.
fn guard(door: &Path, lock: &Path, mark: &Path) {
    // The pipe opens when the script reads it.
    while let Ok(mut pipe) = File::options().write(true).open(door) {
        let mut earlier = processes::with_open_file(lock);
        // Of processes that have ended meanwhile, nobody knows whether they were frozen.
        if earlier.is_empty() || earlier.iter().copied().any(processes::can_run) {
            File::open(mark).expect("leave a mark");
        } else {
            let mark = mark.to_owned();
            spawn(move || {
                while !earlier.is_empty() {
                    if earlier.iter().copied().any(processes::can_run) {
                        File::open(&mark).expect("leave a mark");
                        return;
                    }
                    sleep(WATCH_PAUSE);
                    earlier.retain(|pid| processes::is_alive(*pid));
                }
            });
        }
        // This ends when the script has closed the pipe, which would otherwise open again at once.
        while pipe.write_all(b"\n").is_ok() {}
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Child, Command, Stdio};

    use rustix::process::Signal;

    use super::*;
    use crate::eventually::{SOON, eventually_true};
    use crate::ran::run;

    fn program(witness: &Witness, session: &str, work: &str) -> Command {
        let (mut command, script) = (Command::new("sh"), witness.directory.join("claude"));
        command.arg(&script).args(["-c", work]).arg(&script).env(VARIABLE, session);
        command
    }

    /// A program of one process, which ends with its input.
    fn lasting(witness: &Witness, session: &str) -> Child {
        let mut command = program(witness, session, "echo; read -r _");
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        std::io::Read::read_exact(child.stdout.as_mut().unwrap(), &mut [0]).unwrap();
        child
    }

    fn signal(child: &Child, signal: Signal) {
        processes::signal(child.id().cast_signed(), signal);
    }

    #[test]
    fn a_program_is_marked_only_if_an_earlier_one_still_lives() {
        let directory = tempfile::tempdir().unwrap();
        let mut witness = Witness::install(directory.path(), Path::new("/bin/sh"), &["a", "b"]);
        run(&mut program(&witness, "a", "true")).ok();
        run(&mut program(&witness, "a", "true")).ok();
        assert!(witness.ran_outside("a") && !witness.ran_outside("b"));
        run(&mut program(&witness, "b", r#"sh "$0" -c true; true"#)).ok();
        assert!(witness.ran_beside_itself("b") && !witness.ran_beside_itself("a"));
    }

    #[test]
    fn a_frozen_program_counts_only_if_it_runs_again_and_hides_no_other() {
        let directory = tempfile::tempdir().unwrap();
        let sessions = ["killed", "thawed", "third"];
        let mut witness = Witness::install(directory.path(), Path::new("/bin/sh"), &sessions);
        for session in sessions {
            let mut first = lasting(&witness, session);
            signal(&first, Signal::STOP);
            let mut second = lasting(&witness, session);
            assert!(!witness.ran_beside_itself(session), "{session}");
            match session {
                "thawed" => signal(&first, Signal::CONT),
                "third" => drop(run(&mut program(&witness, session, "true")).ok()),
                _ => first.kill().unwrap(),
            }
            if session != "killed" {
                eventually_true(session, SOON, || witness.ran_beside_itself(session));
            }
            first.kill().unwrap();
            first.wait().unwrap();
            second.wait().unwrap();
        }
        assert!(!witness.ran_beside_itself("killed"));
    }
}
