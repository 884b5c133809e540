//! What goes into a [`super::Run`], and what comes out.

use stratavore_adapter::Mode;
use stratavore_adapter::gate::Permit;
use stratavore_adapter::mail::Asking;
use stratavore_checkpoint::LargeFiles;
use stratavore_journal::CheckpointReason;
use stratavore_proto::SessionState;
use stratavore_proto::v1::{Exit, MailCall, SessionStart, SessionSummary};

use super::task_report::Expectations;
use super::{Collected, Entry, GateLook, JournalFacts};

#[derive(Debug, Clone, Default)]
pub struct Settings {
    pub name: String,
    pub mode: Mode,
    pub checkpoint_ms: u64,
    /// Whether a checkpoint also follows each tool call that can change files.
    pub checkpoints_steps: bool,
    /// Whether the program has a driver that asks for messages.
    pub takes_messages: bool,
    /// Whether checks or a commit follow the program.
    pub has_verdict: bool,
    /// `None` unless the session is a task.
    pub task: Option<Expectations>,
    /// The messages that the program is started with.
    pub first_ids: Vec<String>,
    /// The summary before anything is observed. With `closed`, the run has ended before and only its storing is repeated.
    pub summary: SessionSummary,
}

#[derive(Debug, Clone, PartialEq, Default)]
pub enum Process {
    /// It is starting or being stopped.
    #[default]
    Changing,
    Running,
    /// It had ended before its files were read, so they will not grow.
    Ended(Option<Exit>),
}

/// What one look at the program and its files has found.
#[derive(Debug, Clone, Default)]
pub struct Look {
    pub process: Process,
    pub state: SessionState,
    pub detail: String,
    pub until_ms: u64,
    pub outage: Option<stratavore_proto::v1::Outage>,
    /// Why the last turn has failed.
    pub cause: Option<stratavore_adapter::failure::Cause>,
    pub is_attached: bool,
    /// `None` if the journal could not be brought up to date.
    pub asking: Option<Asking>,
    /// `None` unless the program asks for permits.
    pub gate: Option<GateLook>,
}

/// At most one action of each job is under way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Job {
    Look,
    Write,
    Upload,
    Permit,
    Checkpoint,
    Report,
    Mail,
    AwaitMail,
    Park,
}

#[derive(Debug, Clone)]
pub enum Action {
    /// Copy new transcript lines and typed messages into the journal, and observe a [`Look`].
    Look,
    Write(Entry),
    /// Upload the journal.
    Upload,
    /// Tell the program which tool calls it may begin.
    Permit(Permit),
    /// Store the tree. With `resends`, first send whatever else the store lacks (rule S6).
    Checkpoint {
        reason: Option<CheckpointReason>,
        large_files: LargeFiles,
        resends: bool,
    },
    /// Send [`super::Run::take_report`] to the cluster.
    Report,
    /// Make the call, record what it gives, and hand that to the driver as the answer to `ticket`.
    Mail {
        call: MailCall,
        ticket: u32,
    },
    /// Wait until the cluster announces a message.
    AwaitMail,
    /// Stop the program, so that the cluster resumes it where there is memory.
    Park {
        force: bool,
    },
    /// Nothing follows.
    Close {
        is_stored: bool,
    },
}

#[derive(Debug, Clone)]
pub enum Event {
    Journal(Box<JournalFacts>),
    Looked(Box<Look>),
    /// The store has this much of the journal, or has refused it. A person's command can cause this too.
    Uploaded(Result<u64, String>),
    /// The outcome of a checkpoint, whoever has asked for it.
    Checkpointed(Result<(), String>),
    /// A checkpoint took this many milliseconds of processor time to read the files.
    FilesRead(u64),
    Collected(Collected),
    /// An action has ended, after the events that it caused. The error is the host's own, such as a full disk.
    Done(Job, Result<(), String>),
    /// The host has a new connection to a node, which might be one that was restored from a backup.
    Reconnected,
    MemoryShort {
        force: bool,
    },
    /// A move waits for the end of the turn, so the waiting messages stay in the cluster until `TurnsReleased`.
    TurnsHeld,
    TurnsReleased,
    /// A tool call has begun to wait for a permit.
    CallHeld,
    /// The program will be stopped for a drain, so it must begin no more tool calls.
    Drained,
    /// The store has the tree from before a rewind.
    Rewound,
    /// Whether the checks are running beside the program.
    Checking(bool),
    /// How far the start has got.
    Starting(Box<SessionStart>),
}

impl Action {
    #[must_use]
    pub const fn job(&self) -> Option<Job> {
        Some(match self {
            Self::Look => Job::Look,
            Self::Write(_) => Job::Write,
            Self::Upload => Job::Upload,
            Self::Permit(_) => Job::Permit,
            Self::Checkpoint { .. } => Job::Checkpoint,
            Self::Report => Job::Report,
            Self::Mail { .. } => Job::Mail,
            Self::AwaitMail => Job::AwaitMail,
            Self::Park { .. } => Job::Park,
            Self::Close { .. } => return None,
        })
    }
}
