//! How messages get from the host agent to the driver of a chat or task, through three files in the private home.
//!
//! The driver says in [`Asking`] when it can take a message, and the host agent answers with [`Handed`]. Lines that a person types
//! go the other way, so that the journal has them while they wait. Either side can restart and finds the files as they were.

mod corrections;

use std::collections::{BTreeSet, VecDeque};
use std::io::{BufRead, BufReader, Seek, SeekFrom};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::answer::is_late_comment;
use crate::questions::wakeup;
use crate::{Mode, Result, Start, files, status};

/// Begins everything that Stratavore itself tells the model, except the request to continue.
pub const NOTICE_MARK: &str = "[Stratavore] ";

/// The feature of a host that delivers messages during a turn, and lets them interrupt.
pub const CORRECTIONS_FEATURE: &str = "corrections";

/// Ends the id of a message that interrupts, so that a host can know that without taking it.
pub const INTERRUPT_SUFFIX: &str = "-now";

/// Marks each line of `text` as a quotation within a notice.
pub fn quoted(text: &str) -> String {
    Vec::from_iter(text.lines().map(|line| format!("> {line}").trim_end().to_owned())).join("\n")
}

/// Whether the text begins with a command like `/review`, and not with a path. All that follows becomes the command's argument.
pub fn is_slash_command(text: &str) -> bool {
    let name = text.strip_prefix('/').and_then(|rest| rest.split(char::is_whitespace).next());
    name.is_some_and(|name| !name.is_empty() && !name.contains('/'))
}

const ASKING_FILE: &str = "run/mail-asking.json";
const HANDED_FILE: &str = "run/mail-handed.json";
const TYPED_FILE: &str = "run/mail-typed.jsonl";
/// How long a program that is about to end waits to hear whether a message waits. One that does stays for the next start.
const LAST_CALL_TIMEOUT: Duration = Duration::from_secs(15);
const LAST_CALL_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How many ids of earlier turns [`Asking::done`] keeps.
const DONE_MAX: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Message {
    pub id: String,
    pub text: String,
    /// Who has sent it, if the cluster says so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sender: Option<String>,
    /// It ends the turn during which it arrives.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub interrupts: bool,
    /// It announces commits, which are merged only while the program does not run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_push: bool,
}

/// The part of a [`Start`] that concerns messages.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MailStart {
    /// Whether a host agent answers [`Asking`].
    pub is_on: bool,
    /// The ids of the messages that `Start::message` consists of.
    pub ids: Vec<String>,
    /// What the model must be told before the next message.
    pub notice: String,
    /// The notice is about that message, so it cannot wait for a later one.
    pub is_notice_urgent: bool,
    /// Lines that were typed into an earlier run and never sent, and messages that need a turn of their own.
    pub queued: Vec<Message>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Wants {
    #[default]
    Nothing,
    Next,
    /// A turn or its checks are running, and all messages are wanted at once.
    Soon,
    /// A turn is running that takes no message, so they are wanted only once one of them interrupts.
    Urgent,
    /// The program ends unless a message waits.
    Last,
    /// The program runs without a driver, so it never asks.
    Never,
}

impl Wants {
    pub const fn is_within_turn(self) -> bool {
        matches!(self, Self::Soon | Self::Urgent)
    }
}

/// What the driver says.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Asking {
    /// Rises with each new request.
    pub ticket: u32,
    pub wants: Wants,
    /// The messages of the turn that is running.
    pub current: Vec<String>,
    /// The messages of the last turns that have ended.
    pub done: Vec<String>,
    /// The messages that the driver has been handed, and that belong to no turn yet.
    pub held: Vec<String>,
}

/// The host agent's answer to the request with this ticket. It is empty only for [`Wants::Last`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Handed {
    pub ticket: u32,
    pub messages: Vec<Message>,
    /// Other messages were waiting behind these.
    #[serde(default)]
    pub has_more: bool,
}

/// What the host agent finds in the files.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Outbox {
    pub asking: Asking,
    pub typed: Vec<Message>,
    /// Where the next read of typed lines begins.
    pub typed_end: u64,
}

/// Reads what the driver has said, with the lines that were typed after `typed_from`.
pub fn read(home: &Path, typed_from: u64) -> Outbox {
    let asking = read_json(&home.join(ASKING_FILE)).unwrap_or_default();
    let mut outbox = Outbox { asking, typed: Vec::new(), typed_end: typed_from };
    let Some(mut file) = files::open(&home.join(TYPED_FILE)).map(BufReader::new) else { return outbox };
    let (mut line, is_positioned) = (Vec::new(), file.seek(SeekFrom::Start(typed_from)).is_ok());
    while is_positioned && file.read_until(b'\n', &mut line).is_ok() && line.ends_with(b"\n") {
        outbox.typed_end += line.len() as u64;
        outbox.typed.extend(serde_json::from_slice::<Message>(&std::mem::take(&mut line)).ok());
    }
    outbox
}

pub fn hand(home: &Path, handed: &Handed) -> Result<()> {
    files::write_atomically(home, HANDED_FILE, json!(handed).to_string().as_bytes(), 0o600)?;
    wakeup::wake(&socket_name(home));
    Ok(())
}

fn read_json<T: serde::de::DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_reader(BufReader::new(files::open(path)?)).ok()
}

fn socket_name(home: &Path) -> String {
    wakeup::socket_name(&home.join(HANDED_FILE))
}

/// The driver's decisions, without files and clocks.
#[derive(Debug, Clone, Default)]
pub struct Queue {
    pub asking: Asking,
    waiting: VecDeque<Message>,
    /// The ids that have been handed over. A restarted host agent might hand a message over again.
    seen: BTreeSet<String>,
    /// The ids that were handed over during this turn, and those that the program keeps for the model's next step.
    early: BTreeSet<String>,
    passed: BTreeSet<String>,
    /// Messages were waiting when this turn began. They are no corrections of it, and none overtakes them.
    is_behind: bool,
    /// The last turn was ended by a message, which must not wait for the turns of those before it.
    was_interrupted: bool,
    start: MailStart,
    /// The texts of the messages that the model has got, if somebody collects them.
    pub(crate) given: Option<Vec<String>>,
    /// The host agent has answered the last call, and nothing waits.
    is_over: bool,
}

impl Queue {
    pub fn new(start: &MailStart) -> Queue {
        let waiting = start.queued.iter().cloned().collect();
        let seen = start.ids.iter().chain(start.queued.iter().map(|message| &message.id)).cloned().collect();
        Queue { waiting, seen, start: MailStart { queued: Vec::new(), ..start.clone() }, ..Queue::default() }
    }

    pub fn push(&mut self, message: Message) {
        self.waiting.push_back(message);
    }

    /// An answer to an earlier request is ignored. The cluster gives its messages again for the present one.
    pub fn receive(&mut self, Handed { ticket, messages, has_more }: Handed) {
        if ticket != self.asking.ticket || self.asking.wants == Wants::Nothing {
            return;
        }
        let wants = std::mem::take(&mut self.asking.wants);
        self.is_behind |= has_more;
        self.is_over = messages.is_empty() && wants == Wants::Last;
        for message in messages.into_iter().filter(|message| self.seen.insert(message.id.clone())) {
            self.early.extend(wants.is_within_turn().then(|| message.id.clone()));
            self.waiting.push_back(message);
        }
        self.note_held();
    }

    /// Takes the text of the next turn. A task joins all that waits up to a slash command, because those are the lines of one prompt.
    pub fn take(&mut self, mode: Mode) -> Option<String> {
        let joins = std::mem::take(&mut self.was_interrupted) || mode == Mode::Task;
        let joined = self.waiting.iter().take_while(|message| joins && !is_slash_command(&message.text));
        let count = joined.count().max(1).min(self.waiting.len());
        let (ids, texts): (Vec<_>, Vec<_>) =
            self.waiting.drain(..count).map(|Message { id, text, .. }| (id, text)).unzip();
        self.start.ids.extend(ids);
        if let Some(given) = &mut self.given {
            given.extend_from_slice(&texts);
        }
        self.is_behind |= !self.waiting.is_empty();
        (count > 0).then(|| texts.join("\n"))
    }

    /// Begins the turn of the text that was taken last, or that the run began with. Returns what the program is sent.
    pub fn begin_turn(&mut self, text: String) -> String {
        (self.asking.wants, self.asking.current) = (Wants::Nothing, std::mem::take(&mut self.start.ids));
        self.waiting.iter_mut().for_each(|message| message.interrupts = false);
        self.note_held();
        // A slash command is recognised only at the beginning of a message.
        if self.start.notice.is_empty() || is_slash_command(&text) {
            return text;
        }
        let notice = std::mem::take(&mut self.start.notice);
        if is_late_comment(&text) { format!("{text}\n\n{notice}") } else { format!("{notice}\n\n{text}") }
    }

    /// Takes the notice that [`Self::begin_turn`] could not put before `command`, unless the command would make the model forget it.
    pub fn take_notice_for(&mut self, command: &str, mode: Mode) -> Option<String> {
        let forgets = matches!(command.split_whitespace().next(), Some("/clear" | "/compact"));
        // A chat has later messages for the notice, and a task may have none.
        let is_due = mode == Mode::Task || self.start.is_notice_urgent;
        (is_due && !forgets && !self.start.notice.is_empty()).then(|| std::mem::take(&mut self.start.notice))
    }

    pub fn end_turn(&mut self, mode: Mode) {
        self.end_corrections(mode);
        let Asking { current, done, .. } = &mut self.asking;
        if !current.is_empty() {
            done.drain(..done.len().saturating_sub(DONE_MAX));
            done.append(current);
        }
    }

    /// Asks for a message. Returns whether the program may end, which it wants to if `is_last` is set.
    pub fn ask(&mut self, is_last: bool) -> bool {
        self.want(if is_last { Wants::Last } else { Wants::Next });
        is_last && (self.is_over || !self.start.is_on)
    }

    fn want(&mut self, wants: Wants) {
        if self.start.is_on && !self.is_over && self.asking.wants != wants {
            (self.asking.wants, self.asking.ticket) = (wants, self.asking.ticket.wrapping_add(1));
        }
    }
}

/// The driver's side of the files. It outlives the program, since some are started again for each message.
#[derive(Debug)]
pub(crate) struct Mail {
    pub(crate) queue: Queue,
    /// The run goes on after the program, which therefore ends without a last call.
    pub(crate) stays_open: bool,
    home: PathBuf,
    wakeup: Option<UnixDatagram>,
    saved: Asking,
    /// The inode and the time of the last [`Handed`] that was read.
    read: Option<(u64, i64, i64)>,
    last_call_at: Option<Instant>,
    typed_prefix: String,
    typed_count: u64,
}

impl Mail {
    pub(crate) fn new(start: &Start) -> Mail {
        Mail {
            queue: Queue::new(&start.mail),
            stays_open: false,
            home: start.dir.clone(),
            wakeup: start.mail.is_on.then(|| wakeup::listen(&socket_name(&start.dir))).flatten(),
            saved: Asking::default(),
            read: None,
            last_call_at: None,
            typed_prefix: format!("typed-{}-{}", status::now_ms(), std::process::id()),
            typed_count: 0,
        }
    }

    pub(crate) fn wakeup_fd(&self) -> Option<BorrowedFd<'_>> {
        self.wakeup.as_ref().map(AsFd::as_fd)
    }

    /// Roughly the memory that the waiting messages take.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.queue.waiting.iter().map(|message| message.text.len() + 32).sum()
    }

    /// Queues a line from the input. The error says that only this process has it.
    pub(crate) fn push_typed(&mut self, text: String, interrupts: bool) -> Result<()> {
        self.typed_count += 1;
        let id = format!("{}-{}", self.typed_prefix, self.typed_count);
        let message = Message { id, text, interrupts, ..Message::default() };
        let path = self.home.join(TYPED_FILE);
        let saved =
            if self.queue.start.is_on { files::append_json_line(&path, &json!(message)) } else { Ok(()) };
        self.queue.push(message);
        saved
    }

    pub(crate) fn receive(&mut self) {
        while self.wakeup.as_ref().is_some_and(|socket| socket.recv(&mut [0]).is_ok()) {}
        // The file stays until the next answer, and might be large.
        let path = self.home.join(HANDED_FILE);
        let stamp = path.metadata().ok().map(|file| (file.ino(), file.mtime(), file.mtime_nsec()));
        if self.queue.asking.wants != Wants::Nothing
            && stamp != self.read
            && let Some(handed) = read_json(&path)
        {
            self.read = stamp;
            self.queue.receive(handed);
        }
    }

    /// Writes [`Asking`] if it has changed. After an error, such as a full disk, the next call tries again.
    pub(crate) fn save(&mut self) {
        let asking = &self.queue.asking;
        if self.queue.start.is_on
            && *asking != self.saved
            && files::write_atomically(&self.home, ASKING_FILE, json!(asking).to_string().as_bytes(), 0o600)
                .is_ok()
        {
            self.saved = asking.clone();
        }
    }

    /// As [`Queue::ask`], with a limit on the wait for the host agent.
    pub(crate) fn ask(&mut self, is_last: bool) -> bool {
        if is_last && self.stays_open {
            return true;
        }
        let ticket = self.queue.asking.ticket;
        let may_end = self.queue.ask(is_last);
        if ticket != self.queue.asking.ticket {
            self.last_call_at = is_last.then(Instant::now);
        }
        may_end || self.last_call_at.is_some_and(|at| at.elapsed() > LAST_CALL_TIMEOUT)
    }

    /// While no program runs: the text of one more turn, or `None` if nothing waits.
    pub(crate) fn await_last_message(&mut self, mode: Mode) -> Option<String> {
        loop {
            self.receive();
            if let Some(text) = self.queue.take(mode) {
                return Some(text);
            }
            let may_end = self.ask(true);
            self.save();
            if may_end {
                return None;
            }
            std::thread::sleep(LAST_CALL_POLL_INTERVAL);
        }
    }

    /// While no program runs: waits a moment, and returns whether a message is there.
    pub(crate) fn await_briefly(&mut self) -> bool {
        self.receive();
        if self.queue.has_waiting() {
            return true;
        }
        self.queue.listen(true);
        self.save();
        std::thread::park_timeout(LAST_CALL_POLL_INTERVAL);
        false
    }

    /// Says that this run will take no messages.
    pub(crate) fn refuse(&mut self) {
        self.queue.asking.wants = Wants::Never;
        self.save();
    }
}
