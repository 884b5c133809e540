//! The row of a runner in the replicated state. A *runner* is one program that the cluster runs. It keeps its id through all its
//! restarts.

pub(crate) mod end; // Whether a runner starts again after it has ended.
pub mod isolation;
pub(crate) mod lifecycle;
pub(crate) mod parent; // Which runner started a session.
mod presets;
pub mod queue;
pub mod restart;
pub mod sandbox;
pub mod schedule;
mod state;

use std::sync::Arc;

use serde::Serialize;
use uuid::Uuid;

pub use self::state::{RunnerState, ShownState};
use crate::constraints::Constraints;
use crate::host::{KillMechanism, Labels};
use crate::id::{Epoch, HostId, ProjectName, RunnerId, RunnerName};
use crate::identity::Actor;
use crate::runner::isolation::Isolation;
use crate::runner::restart::{PastStart, Retry};
use crate::session::SessionSpec;
use crate::session::parking::Parked;
use crate::time::Millis;

/// What happens to a runner when its host loses contact with the leader (rule P9 in docs/internals/protocol.md).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize)]
pub enum OnDisconnect {
    /// The runner keeps running, and is never started on another host.
    #[default]
    Keep,
    /// The runner is stopped when its hold has passed, and can then be started on another host.
    Stop,
}

/// Whether a runner is restarted after its command has exited by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize)]
pub enum RestartPolicy {
    #[default]
    Never,
    OnFailure,
    Always,
}

impl RestartPolicy {
    /// Returns the name that the CLI accepts and shows.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Never => "never",
            Self::OnFailure => "on-failure",
            Self::Always => "always",
        }
    }
}

/// The settings that the launch requested. They normally stay the same for the life of the runner.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct RunnerSpec {
    /// The command line. If it is empty in a launch, the project's command is used. If that is empty too, the host's `$SHELL`
    /// runs.
    pub command: Vec<String>,
    /// Environment variables in the order given. If a name occurs twice, the host uses the last value.
    pub env: Vec<(String, String)>,
    /// The working directory. If it is empty in a launch, the project's path is used.
    pub workdir: String,
    pub tty: bool,
    /// How many units of the host's capacity the runner takes. If the launch requests 0, this is set to 1.
    pub slots: u32,
    /// Thousandths of a core; 0 means no reservation and no limit.
    pub cpu_milli: u32,
    /// 0 means no reservation and no limit.
    pub memory_bytes: u64,
    /// The labels that the runner's host must have.
    pub labels: Labels,
    /// The name or id of the only host on which the runner is allowed to run, or empty for any host. [`RunnerRecord::pinned`]
    /// holds the id of that host.
    pub host: String,
    pub on_disconnect: OnDisconnect,
    /// The hold; 0 means the cluster's default.
    pub hold_ms: u64,
    pub restart: RestartPolicy,
    /// The initial size of the terminal, in rows and columns; 0 means the host's default.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub rows: u32,
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub cols: u32,
    /// The session that the runner starts or resumes; `None` for a plain command.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session: Option<Box<SessionSpec>>,
    /// Whether standard input is closed from the start. This applies only to a runner without a terminal.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub no_stdin: bool,
    /// Runners with a higher priority start first; see [`crate::runner::queue`].
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub priority: i32,
    /// Whether the runners of this launch must all be placed at the same time.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub together: bool,
    /// The time limit for each start, counted from when the runner is placed; 0 means no limit.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub max_runtime_ms: u64,
    /// An operator's reason for letting the runner exceed quotas and budgets (`--god`), or empty for an ordinary runner. The
    /// runner's usage still counts towards them.
    #[serde(rename = "god", skip_serializing_if = "String::is_empty")]
    pub exemption: String,
    /// Further requirements and preferences for the choice of its host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub constraints: Option<Arc<Constraints>>,
    /// The most language-model tokens that each new session is allowed to use in total; 0 means no limit.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub token_limit: u64,
    /// The content of the project's `.stratavore.yaml` at the launch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<Box<crate::ProjectFile>>,
    /// How it is kept apart from its host.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub isolation: Isolation,
    /// The runner that requested this launch, if the request came from a runner. The node fills this in; the client cannot set
    /// it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parent: Option<Box<crate::Parent>>,
    /// The image of its container. If it is empty, the repository's `devcontainer.json` decides.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub image: String,
    /// Whether its coding agent has its permission prompts off.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub unattended: bool,
    /// Whether its project allowed a Docker engine at the launch, so that its host must offer one. The client cannot set it.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub needs_docker: bool,
}

/// How the command of an epoch ended. At most one of `code` and `signal` is set.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Exit {
    pub code: Option<i32>,
    pub signal: Option<i32>,
    /// A code such as `exited`, `signaled`, `killed`, `start_failed`, `workdir_missing`, `program_missing`, `host_stopped` or
    /// `host_rebooted`.
    pub reason: String,
    pub core_dumped: bool,
    pub oom_killed: bool,
    pub user_cpu_ms: u64,
    pub system_cpu_ms: u64,
    pub max_rss_bytes: u64,
    /// The runner's processes that could not be killed. While any remain, the runner is not restarted (rule P15).
    pub leftovers: Vec<String>,
    /// A human-readable explanation of why the command did not start.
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

/// Why a placed runner is shown as lost. Being lost does not change the runner's `RunnerState` or end its epoch (rule P15).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum LostReason {
    /// Its host no longer renews its lease (rule P7).
    HostUnreachable,
    /// Its host had been told to run it, but the list of runners that the host sent on reconnecting does not include it (rule
    /// P14).
    NotListed,
    /// Its host reports a new kernel boot id. That does not yet prove that the runner has ended, because the report might come
    /// from a clone of the machine (rule P8).
    HostRebooted,
    /// Its host was removed, and its hold has not passed yet (rule P18).
    HostRemoved,
}

impl LostReason {
    /// Returns the text for [`RunnerRecord::reason`].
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

/// A runner's place in the queue of pending runners. `index` is the index of the Raft log entry that made the runner pending, and
/// `ordinal` orders the runners of the same entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize)]
pub struct QueuePlace {
    pub index: u64,
    pub ordinal: u32,
}

/// The [`RunnerRecord::reason`] of a pending runner that waits because its project has reached a quota.
pub const QUOTA_REACHED: &str = "quota_reached";

/// The [`RunnerRecord::reason`] of a pending runner that is not placed until it is unpaused.
pub const PAUSED: &str = "paused";

/// A runner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RunnerRecord {
    pub id: RunnerId,
    pub name: RunnerName,
    pub project: ProjectName,
    pub spec: Arc<RunnerSpec>,
    pub state: RunnerState,
    /// Set only while the runner is placed on a host.
    pub lost: Option<LostReason>,
    pub want: Want,
    /// Whether the runner becomes pending again once it has ended and none of its processes is left.
    pub restart_wanted: bool,
    /// Whether the runner counts against its project's quota `max_runners`. This is false while the runner waits for room in that
    /// quota, and after the runner has ended.
    pub admitted: bool,
    pub queued: QueuePlace,
    /// The current epoch (rule P2), or `None` while the runner is pending.
    pub epoch: Option<Epoch>,
    /// `None` while the runner is pending, and if it ended without ever being placed.
    pub host: Option<HostId>,
    /// The policy in effect, which can differ from the one requested in `spec`. It is chosen when the runner is placed (rule P9),
    /// and is `Keep` while the runner is pending. It is also `Keep` if `Stop` was requested but the host cannot guarantee to kill
    /// the runner (rule P11).
    pub on_disconnect: OnDisconnect,
    /// The hold, which is chosen when the runner is placed (rule P9). It is 0 while the runner is pending.
    pub hold_ms: u64,
    /// The only host on which the runner is allowed to run.
    pub pinned: Option<HostId>,
    /// The shim numbers its reports about the runner from 1. This is the number of the newest report that was applied in this
    /// epoch (rule P15).
    pub rev: u64,
    /// 0 until started.
    pub pid: u32,
    /// How the host kills all of the runner's processes.
    #[serde(rename = "fence")]
    pub kill_mechanism: KillMechanism,
    pub exit: Option<Arc<Exit>>,
    /// Why the runner is in its current state, or empty if no explanation is needed.
    pub reason: String,
    pub created_at: Millis,
    /// When it started, by the host's clock.
    pub started_at: Option<Millis>,
    /// When it ended, by the cluster's clock.
    pub ended_at: Option<Millis>,
    pub created_by: Actor,
    /// The request id of the launch. It lets the cluster recognise a repeated request for as long as this row exists (rule P25).
    pub request_id: Option<Uuid>,
    /// Its index among the runners of its launch.
    pub ordinal: u32,
    /// The request that last asked to stop or restart it.
    pub stop_request_id: Option<Uuid>,
    pub restarts: u32,
    /// False only if the runner has ended without proof that all its processes are gone. Until that is proven, it takes capacity
    /// on its host and cannot be restarted (rule P8).
    pub settled: bool,
    /// The state of the runner's automatic restarts. It is set if the runner has a restart policy or was restarted automatically.
    ///
    /// This field and the following ones are not serialized when they are empty, so that rows written before the fields existed
    /// keep their hash (rule P22).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry: Option<Retry>,
    /// The cluster's incarnation, recorded at the launch and overwritten each time the runner is placed (rule P30). It is `None`
    /// for a runner that the cluster only learned of from a host.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "launched_in")]
    pub placed_in_incarnation: Option<u64>,
    /// The runner's earlier starts, the newest last. At most [`crate::runner::restart::EARLIER_STARTS_MAX`] are kept.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub earlier: Vec<PastStart>,
    #[serde(skip_serializing_if = "RunDetails::is_empty", rename = "marks")]
    pub run_details: RunDetails,
}

/// Extra facts about the current run of a runner. Most of them affect what happens when that run ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub struct RunDetails {
    /// Whether the runner was asked to stop in order to continue on another host. If its command exits by itself before the stop
    /// takes effect, that counts as a normal exit.
    #[serde(rename = "moves")]
    pub is_moving: bool,
    /// The incarnation in which a user killed the runner. A recovery can lose the log entry that placed a runner, so a host might
    /// be running it without the cluster's knowledge. A kill is therefore recorded here, but only if some host has yet to report
    /// its runners after the recovery. If that host then reports this runner, it is told to stop it (rule P30).
    #[serde(rename = "killed_in")]
    pub killed_in_incarnation: Option<u64>,
    /// Set if the host has reported a new boot id since the runner started. The runner counts as ended only after no lease
    /// renewal has come from the earlier boot for the length of the hold (rule P8).
    pub boot: Option<EarlierBoot>,
    /// The time at which the runner reaches its `max_runtime_ms`.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub deadline: Option<Millis>,
    /// Whether the runner was asked to stop because `deadline` had passed.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub overdue: bool,
    /// The runner's default CPU and memory limits, derived from the quotas. Each applies only if that resource has a quota and
    /// the launch requested no amount.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub share: crate::quota::Share,
    /// Set if the runner was asked to stop in order to park its session.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parked: Option<Parked>,
    /// For a pending runner: the host on which sessions were parked to make room for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nominated: Option<HostId>,
    /// Whether a person has paused the runner. It lasts through restarts: a paused runner that has lost its host is not placed.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub is_paused: bool,
    /// For a pending runner: it waits for other tasks, and not yet for a quota or a host.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub awaits_predecessors: bool,
}

impl RunDetails {
    /// Whether no field is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// An earlier boot of a host. The host has since reported a different boot id, because the machine was rebooted or cloned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct EarlierBoot {
    /// Identifies the lease that the host had during the earlier boot; it is unrelated to the runner's epoch. That boot counts as
    /// over if no renewal of this lease arrives for the length of the hold.
    pub host_epoch: Epoch,
    /// The most time by which the host might have extended its runners' holds during the earlier boot. Holds are extended during
    /// maintenance (rule P13).
    #[serde(rename = "widened_ms")]
    pub max_extension_ms: u64,
    /// Whether the runner might have had no deadline in that boot, whatever its own policy, as on a cluster's only host.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub might_lack_deadline: bool,
}

impl RunnerRecord {
    /// Whether the cluster learned of the runner only from a host's report, and so does not know its command (rule P14).
    pub(crate) fn is_command_unknown(&self) -> bool {
        self.created_by == Actor::System && self.spec.command.is_empty()
    }

    /// Returns the state that is shown to people. For a placed runner, being lost takes precedence over a request to stop, and
    /// both take precedence over the state that the shim last reported.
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

    /// Returns the host whose capacity the runner uses. The runner is either placed on that host, or has ended there without
    /// proof that its processes are gone.
    #[must_use]
    pub const fn occupied_host(&self) -> Option<HostId> {
        if self.state.is_placed() || !self.settled { self.host } else { None }
    }
}
