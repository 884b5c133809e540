//! What the threads of a trial share: the machines, the evidence, the log, and the newest list of sessions.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use serde_json::Value;
use stratavore_stub::{Request, Stub};

use super::conversation;
use super::evidence::{Evidence, Heard, Story};
use super::machines::{Layout, Machines};
use super::steps::Receiver;
use super::witness::Witness;
use crate::binaries::Binaries;
use crate::ran::{Ran, run};

/// How long a command may try.
const COMMAND_TIMEOUT: &str = "15s";
/// How long a step is repeated before it counts as impossible. A runner that has failed often waits up to five minutes.
pub(super) const PATIENCE: Duration = Duration::from_secs(360);
/// The pause between two looks or tries.
pub(super) const TICK: Duration = Duration::from_secs(2);
/// The exit codes after which the outcome is unknown: no node replied, or the time ran out.
pub(super) const UNKNOWN: [Option<i32>; 2] = [Some(7), Some(8)];
/// The exit code of a Rust program that has panicked.
const PANICKED: i32 = 101;

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The id of a session's open warning about lost work.
pub(super) fn lost_work(row: &Value) -> Option<&Value> {
    let warnings = row["change"]["warnings"].as_array()?;
    warnings.iter().find(|warning| warning["kind"] == "lost_work").map(|warning| &warning["id"])
}

#[derive(Debug)]
pub(super) struct World {
    /// Never held while a command waits for the cluster, since faults are undone under it.
    machines: Mutex<Machines>,
    evidence: Mutex<Evidence>,
    /// As `sessions` last printed them.
    rows: Mutex<Vec<Value>>,
    /// When the look began that gave `rows`.
    looked_at: Mutex<Duration>,
    /// The stub's log, and the part of a line that has been read.
    requests: Mutex<(BufReader<File>, Vec<u8>)>,
    pub(super) receiver: Receiver,
    log: File,
    began: SystemTime,
    /// Set when a thread has panicked, so that the others give up.
    pub(super) abandoned: AtomicBool,
    /// Set when the faults are over.
    pub(super) calm: AtomicBool,
    /// Held from the loss of all nodes until the operator has tidied up.
    pub(super) restoring: Mutex<()>,
    pub(super) rented: Mutex<super::pool::Rented>,
    pub(super) directory: PathBuf,
}

impl World {
    pub(super) fn create(
        programs: &Binaries,
        agent: &Path,
        sessions: Vec<Story>,
        layout: Layout,
        directory: &Path,
    ) -> Self {
        let create = |name| {
            File::options().append(true).create(true).open(directory.join(name)).expect("create a log")
        };
        let stub = Stub::with_log(Some(create("requests.jsonl"))).expect("start the model stub");
        let requests = File::open(directory.join("requests.jsonl")).expect("open the stub's log");
        let names = Vec::from_iter(sessions.iter().map(|story| story.name.as_str()));
        let witness = Witness::install(&directory.join("machines/bin"), agent, &names);
        let began = SystemTime::now();
        let receiver = Receiver::start(began);
        Self {
            began,
            machines: Machines::start(
                programs,
                witness,
                stub,
                receiver.clone(),
                layout,
                &directory.join("machines"),
            )
            .into(),
            evidence: Evidence { sessions, ..Evidence::default() }.into(),
            rows: Mutex::default(),
            looked_at: Mutex::default(),
            requests: (BufReader::new(requests), Vec::new()).into(),
            receiver,
            log: create("trial.log"),
            abandoned: false.into(),
            calm: false.into(),
            restoring: Mutex::default(),
            rented: Mutex::default(),
            directory: directory.into(),
        }
    }

    pub(super) fn machines(&self) -> MutexGuard<'_, Machines> {
        lock(&self.machines)
    }

    pub(super) fn evidence(&self) -> MutexGuard<'_, Evidence> {
        lock(&self.evidence)
    }

    pub(super) fn now(&self) -> Duration {
        self.began.elapsed().unwrap_or_default()
    }

    pub(super) fn note(&self, text: &str) {
        let line = format!("{:7.1} {:.1} {text}\n", self.now().as_secs_f64(), jiff::Timestamp::now());
        (&self.log).write_all(line.as_bytes()).ok();
    }

    pub(super) fn mishap(&self, what: String) {
        self.note(&what);
        self.evidence().mishaps.push(what);
    }

    pub(super) fn breach(&self, promise: super::judge::Promise, how: String) {
        self.note(&how);
        self.evidence().breaches.push((promise, how));
    }

    pub(super) fn is_calm(&self) -> bool {
        self.calm.load(Ordering::Relaxed) || self.abandoned.load(Ordering::Relaxed)
    }

    pub(super) fn await_restore(&self) {
        drop(lock(&self.restoring));
    }

    /// Runs a program, and logs `what` it is with its exit code and its complaints.
    pub(super) fn run(&self, what: &str, mut command: Command) -> Ran {
        let ran = run(&mut command);
        let code = ran.code.map_or_else(|| "a signal".into(), |code| code.to_string());
        let said = ran.stderr.trim().replace('\n', " | ");
        self.note(&format!("{} -> {code} in {:.1} s {said}", what.replace('\n', ""), ran.took.as_secs_f64()));
        if ran.code.is_none_or(|code| code == PANICKED) {
            self.mishap(format!("`{what}` ended with {code}"));
        }
        ran
    }

    fn command(&self, arguments: &[&str]) -> Command {
        self.machines().cli(&[&["--timeout", COMMAND_TIMEOUT], arguments].concat())
    }

    pub(super) fn cli(&self, arguments: &[&str]) -> Ran {
        self.run(&arguments.join(" "), self.command(arguments))
    }

    /// The items of a list, or none if the cluster does not answer.
    pub(super) fn list(&self, arguments: &[&str]) -> Vec<Value> {
        let ran = run(&mut self.command(&[arguments, &["-o", "json"]].concat()));
        let mut list: Value = serde_json::from_str(&ran.stdout).unwrap_or_default();
        list.get_mut("items").and_then(Value::as_array_mut).map(std::mem::take).unwrap_or_default()
    }

    /// Repeats `attempt` until it gives something, or patience ends.
    pub(super) fn persist<T>(&self, mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let outcome = attempt();
            if outcome.is_some() || Instant::now() > deadline || self.abandoned.load(Ordering::Relaxed) {
                return outcome;
            }
            std::thread::sleep(TICK);
        }
    }

    /// Like [`Self::persist`], for work of many steps. Patience counts from the end of the faults.
    pub(super) fn outlast_faults<T>(&self, mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
        while !self.is_calm() {
            if let Some(outcome) = attempt() {
                return Some(outcome);
            }
            std::thread::sleep(TICK * 2);
        }
        self.persist(attempt)
    }

    /// Like [`Self::persist`], for a step that the manual promises.
    pub(super) fn insist<T>(&self, what: &str, attempt: impl FnMut() -> Option<T>) -> Option<T> {
        let outcome = self.persist(attempt);
        if outcome.is_none() {
            self.mishap(format!("{what} did not succeed within {} s", PATIENCE.as_secs()));
        }
        outcome
    }

    /// The session's row at the last look, or null.
    pub(super) fn row(&self, name: &str) -> Value {
        lock(&self.rows).iter().find(|row| row["name"] == name).cloned().unwrap_or_default()
    }

    /// Reads the list of sessions, as a person would who keeps an eye on it.
    pub(super) fn look_at_sessions(&self) {
        let began = self.now();
        let rows = self.list(&["sessions"]);
        let gist = |row: &Value| {
            let words = ["name", "state", "host", "problem", "missing"].map(|field| row[field].as_str());
            Vec::from_iter(words.into_iter().flatten()).join(" ")
        };
        for row in &rows {
            let name = row["name"].as_str().unwrap_or_default();
            let before = self.row(name);
            if gist(row) != gist(&before) {
                self.note(&format!("row {}", gist(row)));
            }
            let mut evidence = self.evidence();
            let Some(story) = evidence.sessions.iter_mut().find(|story| story.name == name) else { continue };
            // A warning that has been there all along does not tell of a new loss.
            if lost_work(row).is_some() && lost_work(row) != lost_work(&before) {
                story.told.push(self.now());
            }
            let is_new_host = |host: &&str| story.hosts.last().is_none_or(|(_, last)| last != host);
            if let Some(host) = row["host"].as_str().filter(is_new_host) {
                story.hosts.push((*lock(&self.looked_at), host.into()));
            }
            // With a problem, a row can name a checkpoint that the store lacks.
            if let Some(count) = row["files_changed"].as_u64().filter(|_| row["problem"].is_null()) {
                story.stored.push((self.now(), count as usize));
            }
        }
        if !rows.is_empty() {
            *lock(&self.rows) = rows;
            *lock(&self.looked_at) = began;
        }
    }

    /// Adds the model's new requests to the evidence.
    pub(super) fn hear_requests(&self) {
        let (file, line) = &mut *lock(&self.requests);
        while file.read_until(b'\n', line).is_ok() && line.ends_with(b"\n") {
            let request: Request =
                serde_json::from_slice(&std::mem::take(line)).expect("a line of the stub's log");
            let body = serde_json::from_str(&request.body).unwrap_or_default();
            if let Some((session, entries)) = conversation::read(&body) {
                let at = request.at.duration_since(self.began).unwrap_or_default();
                self.evidence().sessions[session].requests.push(Heard { at, entries });
            }
        }
    }
}
