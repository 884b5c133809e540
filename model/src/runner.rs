//! The row of a runner in the replicated state. A runner is one command that the cluster runs, under one id through all its restarts.
//!
//! - An *epoch* is one start of a runner.
//! - A runner is *lost* while the cluster cannot tell whether it runs.
//! - A *shim* is the process on a host that supervises one runner and kills it at its deadline.
//! - A runner's *hold* is how long it may keep running while its host has no contact with the leader.
//! - A *recovery* is a restore from a backup or a forced recovery of a lost quorum. Both can lose the newest log entries. Each recovery
//!   raises a number, the cluster's *incarnation*.
//! - A *parked* session has released its host, and resumes later.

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

/// What becomes of a runner whose host lost contact (rule P9 in docs/protocol.md).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize)]
pub enum OnDisconnect {
    /// It runs on, and is never replaced.
    #[default]
    Keep,
    /// It stops after its hold, and may then start elsewhere.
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

/// What the launch requested. It normally stays the same for the life of the runner.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct RunnerSpec {
    /// The command line. If it is empty in a launch, the project's command is used; if that is empty too, the host's `$SHELL` runs.
    pub command: Vec<String>,
    /// Environment variables in the order given. If a name occurs twice, the host uses the last value.
    pub env: Vec<(String, String)>,
    /// The working directory. If it is empty in a launch, the project's path is used.
    pub workdir: String,
    pub tty: bool,
    /// How many units of the host's capacity it takes. A launch with 0 gets 1.
    pub slots: u32,
    /// Thousandths of a core; 0 means no reservation and no limit.
    pub cpu_milli: u32,
    /// 0 = no reservation, no limit.
    pub memory_bytes: u64,
    /// Labels its host must carry.
    pub labels: Labels,
    /// Name or id of the only host it may run on; empty = any. Resolved into [`RunnerRecord::pinned`].
    pub host: String,
    pub on_disconnect: OnDisconnect,
    /// The hold; 0 means the cluster's default.
    pub hold_ms: u64,
    pub restart: RestartPolicy,
    /// The size that its terminal starts with; 0 = the host's default.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub rows: u32,
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub cols: u32,
    /// The coding-agent session that it starts or resumes; `None` for a plain command.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session: Option<Box<SessionSpec>>,
    /// For a runner without a terminal: its standard input is closed from the start.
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
    /// An operator's reason for exempting the runner from quotas and budgets (`--god`); empty if it is not exempt. Its usage still counts
    /// towards them.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub god: String,
    /// Further requirements and preferences for the choice of its host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub constraints: Option<Arc<Constraints>>,
    /// The limit on model tokens of each new session over its whole life; 0 = none.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub token_limit: u64,
    /// The content of the project's `.stratavore.yaml` at the launch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<Box<crate::ProjectFile>>,
    /// Which Unix user it runs as.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub isolation: Isolation,
    /// The runner that asked for this launch, if one did. The node sets it, not the caller.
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
    /// Processes of the tree that could not be ended; they block a restart (rule P15).
    pub leftovers: Vec<String>,
    /// Why the command did not start, for people. Empty before cluster version 6.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub detail: String,
}

/// The desired state of a runner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum Want {
    Run,
    /// With `force`, the runner gets SIGKILL without a grace period.
    Stop {
        force: bool,
    },
}

/// Why a placed runner is shown as lost. Being lost does not change its state or end its epoch (rule P15).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum Lost {
    /// Its host no longer renews its lease (rule P7).
    HostUnreachable,
    /// Its host had received its placement, but left it out of the list of runners that it sent on connecting (rule P14).
    NotListed,
    /// Its host has a new boot id. That does not prove the runner's end yet, since it may come from a clone of the machine (rule P8).
    HostRebooted,
    /// Its host was removed, and its hold has not passed yet (rule P18).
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
    /// Set only while the runner is placed on a host.
    pub lost: Option<Lost>,
    pub want: Want,
    /// Whether the runner becomes pending again once it has ended and none of its processes is left.
    pub restart_wanted: bool,
    /// Whether it counts against its project's `max_runners`. It is false while the runner waits for that quota, and after it has ended.
    pub admitted: bool,
    pub queued: QueuePlace,
    /// The current epoch (rule P2), or `None` while the runner is pending.
    pub epoch: Option<Epoch>,
    /// None while pending, and when it ended without ever being placed.
    pub host: Option<HostId>,
    /// The policy in force, which was fixed at its placement (rule P9). It is `keep` while pending, and also if `stop` was requested but
    /// the host cannot guarantee to kill the runner (rule P11).
    pub on_disconnect: OnDisconnect,
    /// The hold that was fixed at its placement (rule P9), or 0 while it is pending.
    pub hold_ms: u64,
    /// The only host it may run on.
    pub pinned: Option<HostId>,
    /// The number of the newest report that was applied in this epoch. The shim numbers its reports from 1 (rule P15).
    pub rev: u64,
    /// 0 until started.
    pub pid: u32,
    /// The mechanism by which its host kills all of its processes.
    pub fence: Fence,
    pub exit: Option<Arc<Exit>>,
    /// Why it is in its state; empty when nothing needs saying.
    pub reason: String,
    pub created_at: Millis,
    /// When it started, by the host's clock.
    pub started_at: Option<Millis>,
    /// When it ended, by the cluster's clock.
    pub ended_at: Option<Millis>,
    pub created_by: Actor,
    /// The launch's request id, kept as long as the row (rule P25).
    pub request_id: Option<Uuid>,
    /// Its index among the runners of its launch.
    pub ordinal: u32,
    /// The request that last asked to stop or restart it.
    pub stop_request_id: Option<Uuid>,
    pub restarts: u32,
    /// False only if the runner has ended without proof that all its processes are gone. Until that is proven, it takes capacity on its
    /// host and cannot be restarted (rule P8).
    pub settled: bool,
    /// The state of its automatic restarts. Set for a runner that has a restart policy or was restarted automatically. This and the
    /// following fields are not serialized when absent, so that the hash of older rows stays the same (rule P22).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry: Option<Retry>,
    /// The cluster's incarnation when the runner was launched or last placed (rule P30). It is `None`
    /// for a runner that the cluster only learned of from a host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub launched_in: Option<u64>,
    /// Its ended starts, newest last, at most [`crate::restart::EARLIER_STARTS_MAX`]. Empty before cluster version 6.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub earlier: Vec<LastStart>,
    /// Empty before cluster version 6.
    #[serde(skip_serializing_if = "Marks::is_empty")]
    pub marks: Marks,
}

/// Extra facts about the current start of a runner, most of which decide what happens when it ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub struct Marks {
    /// It was asked to stop in order to continue on another host. If its command exits by itself first, that counts as a normal exit.
    pub moves: bool,
    /// The incarnation in which it was killed, if some host had not reported its runners since the recovery. Should that host have the
    /// runner, it must stop it (rule P30).
    pub killed_in: Option<u64>,
    /// Set if it ran under an earlier boot of its host. It counts as ended only once that boot has been silent for the hold (rule P8).
    pub boot: Option<EarlierBoot>,
    /// When its `max_runtime_ms` is over.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub deadline: Option<Millis>,
    /// It was asked to stop because its deadline passed.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub overdue: bool,
    /// The CPU and memory that it gets under a quota, if its launch requested no amount.
    #[serde(skip_serializing_if = "crate::canonical::is_zero")]
    pub share: crate::quota::Share,
    /// Set if it was told to release its host and resume later.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parked: Option<Parked>,
    /// For a pending runner: the host on which sessions were parked to make room for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nominated: Option<HostId>,
}

impl Marks {
    /// Whether no mark is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// A boot of a host that was followed by another boot id, through a reboot or a clone of the machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct EarlierBoot {
    /// Identifies that boot's lease. The boot counts as over if no renewal of this lease arrives for the length of the hold.
    pub host_epoch: Epoch,
    /// By how much the holds of that boot's runners may have been extended for maintenance of the cluster (rule P13).
    pub widened_ms: u64,
}

impl RunnerRecord {
    /// Whether the cluster learned of the runner only from a host's report, and so does not know its command (rule P14).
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

    /// Whether the runner has not ended.
    #[must_use]
    pub const fn is_live(&self) -> bool {
        !self.state.is_ended()
    }

    /// The host whose capacity the runner uses: it is placed there, or has ended there without proof that its processes are gone.
    #[must_use]
    pub const fn occupies(&self) -> Option<HostId> {
        if self.state.is_placed() || !self.settled { self.host } else { None }
    }
}
