//! Runners: one command under one id, started once per epoch.

mod state;

use std::sync::Arc;

use serde::Serialize;
use uuid::Uuid;

pub use self::state::{RunnerState, ShownState};
use crate::constraints::Constraints;
use crate::host::{Fence, Labels};
use crate::id::{Epoch, HostId, ProjectName, RunnerId, RunnerName};
use crate::identity::Actor;
use crate::isolation::Isolation;
use crate::parking::Parked;
use crate::restart::{LastStart, Retry};
use crate::session::SessionSpec;
use crate::time::Millis;

/// What becomes of a runner whose host lost contact (P9).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize)]
pub enum OnDisconnect {
    #[default]
    Keep,
    Stop,
}

/// What becomes of a runner whose own command exited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize)]
pub enum RestartPolicy {
    #[default]
    Never,
    OnFailure,
    Always,
}

impl RestartPolicy {
    /// As it is typed and shown.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Never => "never",
            Self::OnFailure => "on-failure",
            Self::Always => "always",
        }
    }
}

/// The requested configuration; immutable for the life of a runner. [`Default`] is an empty command on a PTY-less slot.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct RunnerSpec {
    /// argv. In a launch empty = the project's; in a record empty = the host's `$SHELL`.
    pub command: Vec<String>,
    /// In the order given; the last of equal names wins at the host.
    pub env: Vec<(String, String)>,
    /// In a launch empty = the project's path.
    pub workdir: String,
    pub tty: bool,
    /// 0 in a launch = 1.
    pub slots: u32,
    /// 0 = no reservation, no limit.
    pub cpu_milli: u32,
    /// 0 = no reservation, no limit.
    pub memory_bytes: u64,
    /// Labels its host must carry.
    pub labels: Labels,
    /// Name or id of the only host it may run on; empty = any. Resolved into [`RunnerRecord::pinned`].
    pub host: String,
    pub on_disconnect: OnDisconnect,
    /// 0 = the cluster's.
    pub hold_ms: u64,
    pub restart: RestartPolicy,
    /// The size that its terminal starts with; 0 = the host's default.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub rows: u32,
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub cols: u32,
    /// None for a plain command.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session: Option<Box<SessionSpec>>,
    /// Without a terminal: its input is at EOF from the start.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub no_stdin: bool,
    /// Higher ones start first; see [`crate::queue`].
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub priority: i32,
    /// The runners of its launch are placed all at once, or not at all.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub together: bool,
    /// Time limit of each start, from its placement; 0 = no limit.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub max_runtime_ms: u64,
    /// An operator's reason for exempting it from quotas and budgets; empty = not exempt. Its usage still counts towards them.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub god: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub constraints: Option<Arc<Constraints>>,
    /// Token limit of each new session over its whole life; 0 = none.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub token_limit: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<Box<crate::ProjectFile>>,
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub isolation: Isolation,
    /// Set by the node, when a runner has asked for the launch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parent: Option<Box<crate::Parent>>,
}

/// How the command of an epoch ended. At most one of `code` and `signal` is set.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Exit {
    pub code: Option<i32>,
    pub signal: Option<i32>,
    /// exited, signaled, killed, start_failed, workdir_missing, program_missing, host_stopped, host_rebooted, …
    pub reason: String,
    pub core_dumped: bool,
    pub oom_killed: bool,
    pub user_cpu_ms: u64,
    pub system_cpu_ms: u64,
    pub max_rss_bytes: u64,
    /// Processes of the tree that could not be ended; they block a restart (P15).
    pub leftovers: Vec<String>,
    /// Why the command did not start, for people. Empty before cluster version 6.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub detail: String,
}

/// The desired state of a runner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum Want {
    Run,
    /// `force`: straight to KILL.
    Stop {
        force: bool,
    },
}

/// Why a placed runner is shown as lost (P15: an overlay; the epoch continues).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum Lost {
    /// Its host does not renew (P7).
    HostUnreachable,
    /// Its host is connected and had seen its placement, but did not list it (P14).
    NotListed,
    /// Its host came back under another boot id, and that is not proof enough yet (P8).
    HostRebooted,
    /// Its host was removed, and its hold has not passed yet (P18).
    HostRemoved,
}

impl Lost {
    /// As written in the `reason` of a runner.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::HostUnreachable => "host_unreachable",
            Self::NotListed => "not_listed",
            Self::HostRebooted => "host_rebooted",
            Self::HostRemoved => "host_removed",
        }
    }
}

/// Place in the queue: the log index and ordinal at which the runner became pending.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize)]
pub struct QueuePlace {
    pub index: u64,
    pub ordinal: u32,
}

/// Reason of a pending runner that waits for its project's quota.
pub const QUOTA_REACHED: &str = "quota_reached";

/// A runner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RunnerRecord {
    pub id: RunnerId,
    pub name: RunnerName,
    pub project: ProjectName,
    pub spec: Arc<RunnerSpec>,
    pub state: RunnerState,
    /// Only while placed.
    pub lost: Option<Lost>,
    pub want: Want,
    /// A restart was requested while it was live: it becomes pending as soon as its end is reported. For an ended runner: it restarts
    /// when no process of its last start is left.
    pub restart_wanted: bool,
    /// Counts against its project's quota: pending with a quota place, or placed. False = waits for quota, or ended.
    pub admitted: bool,
    pub queued: QueuePlace,
    /// P2; none while pending.
    pub epoch: Option<Epoch>,
    /// None while pending, and when it ended without ever being placed.
    pub host: Option<HostId>,
    /// P9: the policy it was placed with. `keep` while pending, and for `stop` where the host cannot fence (P11).
    pub on_disconnect: OnDisconnect,
    /// P9: fixed at its placement, between the lease and the longest hold; 0 while pending.
    pub hold_ms: u64,
    /// The only host it may run on.
    pub pinned: Option<HostId>,
    /// Revision of the newest report applied in this epoch; counted by the shim from 1 (P15).
    pub rev: u64,
    /// 0 until started.
    pub pid: u32,
    pub fence: Fence,
    pub exit: Option<Arc<Exit>>,
    /// Why it is in its state; empty when nothing needs saying.
    pub reason: String,
    pub created_at: Millis,
    /// By the host's clock.
    pub started_at: Option<Millis>,
    /// By the cluster's clock.
    pub ended_at: Option<Millis>,
    pub created_by: Actor,
    /// P25: the launch's request id, kept as long as the row.
    pub request_id: Option<Uuid>,
    /// Place among the runners of one launch.
    pub ordinal: u32,
    /// The request that last asked to stop or restart it.
    pub stop_request_id: Option<Uuid>,
    pub restarts: u32,
    /// False only for an epoch closed without proof that its process tree is gone. Until its host gives that proof, the runner holds
    /// capacity there and cannot be restarted (P8).
    pub settled: bool,
    /// Set for a runner with a restart policy, or one that restarted automatically. Like the following fields, not serialized when
    /// absent, so that rows of older versions keep their canonical form (P22).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry: Option<Retry>,
    /// P30: the incarnation in which it was launched or last placed: none of its processes is older. None if a host brought it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub launched_in: Option<u64>,
    /// Its ended starts, newest last, at most [`crate::restart::EARLIER_STARTS_MAX`]. None before cluster version 6.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub earlier: Vec<LastStart>,
    /// None before cluster version 6.
    #[serde(skip_serializing_if = "Marks::is_empty")]
    pub marks: Marks,
}

/// Facts about a runner that are only needed when its epoch ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub struct Marks {
    /// It was asked to stop because its host is being drained: if it exits on its own, that counts as a normal exit.
    pub moves: bool,
    /// P30: the incarnation in which it was killed while a host that may have it had not listed yet.
    pub killed_in: Option<u64>,
    /// P8: it ran under an earlier boot of its host, and only that boot's silence proves its end.
    pub boot: Option<EarlierBoot>,
    /// When its `max_runtime_ms` is over.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub deadline: Option<Millis>,
    /// It was asked to stop because its deadline passed.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub overdue: bool,
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub share: crate::quota::Share,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parked: Option<Parked>,
    /// For a pending runner: the host on which sessions were parked for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nominated: Option<HostId>,
}

impl Marks {
    /// Nothing to remember.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// A boot that a later one has followed, or a machine that has been cloned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct EarlierBoot {
    /// No renewal of this host epoch may arrive for the length of the hold.
    pub host_epoch: Epoch,
    /// P13: the extension that maintenance may have granted it.
    pub widened_ms: u64,
}

impl RunnerRecord {
    /// P14: a host has listed it, and the cluster does not know its command.
    pub(crate) fn is_command_unknown(&self) -> bool {
        self.created_by == Actor::System && self.spec.command.is_empty()
    }

    /// The state that people see: lost takes precedence over a stop request, which takes precedence over the last report.
    #[must_use]
    pub const fn shown_state(&self) -> ShownState {
        match (self.state, self.lost, self.want) {
            (RunnerState::Terminated, ..) => ShownState::Terminated,
            (RunnerState::Failed, ..) => ShownState::Failed,
            (RunnerState::Pending, ..) => ShownState::Pending,
            (_, Some(_), _) => ShownState::Lost,
            (_, None, Want::Stop { .. }) | (RunnerState::Stopping, ..) => ShownState::Stopping,
            (RunnerState::Starting, ..) => ShownState::Starting,
            (RunnerState::Running, ..) => ShownState::Running,
            (RunnerState::Paused, ..) => ShownState::Paused,
        }
    }

    /// Not ended.
    #[must_use]
    pub const fn is_live(&self) -> bool {
        !self.state.is_ended()
    }

    /// The host whose capacity it uses: it is placed there, or closed without proof that its tree is gone.
    #[must_use]
    pub const fn occupies(&self) -> Option<HostId> {
        if self.state.is_placed() || !self.settled { self.host } else { None }
    }
}
