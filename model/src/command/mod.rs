//! The commands, which are the only way to change the replicated state. Each command has its own file, and implements
//! [`CommandHandler`] there. The commands' encoding in the Raft log is in `raft/src/record/commands.rs`.

// The `commands!` macro does not declare these modules, because rustfmt would then not find their files.
mod accept_task;
mod add_channel;
mod add_policy;
mod admit_device;
mod adopt_runner;
mod adopt_session;
mod advance_order;
mod advance_pull;
mod advance_setup;
mod answer_question;
mod archive_session;
mod ask_about_task;
mod assign;
mod change_ca;
mod charge_usage;
mod choose_attempt;
mod collect_messages;
mod confirm_reboot;
mod connect_forge;
mod cordon_host;
mod create_bearer;
mod create_project;
mod create_schedule;
mod create_token;
mod decide_login;
mod declare_host_dead;
mod declare_runner_dead;
mod delete_session;
mod disconnect_forge;
mod dismiss_restore;
mod drain_host;
mod drop_history;
mod drop_sessions;
mod fence_host;
mod finalize;
mod fire_schedule;
mod host_connect;
mod host_reachable;
mod host_unreachable;
mod init_cluster;
mod init_store;
mod join_session;
mod kill;
mod label_host;
pub(crate) mod launch;
mod launch_tasks;
mod mark_lease_bounded;
mod move_session;
mod open_question;
mod order_host;
mod pause_runner;
mod preempt;
mod publish_session;
mod raise_incarnation;
mod record_account_check;
mod record_action;
mod record_command_line;
mod record_delivery;
mod record_export_progress;
mod record_forgotten_host;
mod record_found_name;
mod record_listener_progress;
mod record_memory_pressure;
mod record_node_event;
mod record_node_presence;
mod record_overlaps;
mod record_poll;
mod record_programs;
mod record_quiet_tasks;
mod record_session_summaries;
mod recover_task;
mod redeem_token;
mod register_key;
mod remove_channel;
mod remove_host;
mod remove_node;
mod remove_policy;
mod remove_pool;
mod remove_project;
mod remove_schedule;
mod remove_user;
mod renew_budgets;
mod report;
mod reserve_node;
mod reset_budget;
mod reset_clock;
mod restart;
mod restore_budgets;
mod revoke_bearer;
mod revoke_keys;
mod revoke_token;
mod send_messages;
mod set_budget;
mod set_maintenance;
mod set_node_address;
mod set_pool;
mod set_prices;
mod set_profile;
mod set_provider;
mod set_quota;
mod set_resource_quotas;
mod set_resources;
mod set_roles;
mod set_secret;
mod settle_question;
mod sign_in;
mod stop_overdue;
mod stop_waiting_for_host;
mod taint_host;
mod trim;
mod trim_spending;
mod update_project;
mod use_terminal;
mod withdraw_concern;
mod withdraw_message;

use serde::Serialize;

use crate::apply::dedup::{STORED_RUNNER_IDS_MAX, StoredReply};
use crate::apply::entry::Entry;
use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::event::audit::Arguments;
use crate::id::{HostId, ProjectName, RunnerId, TokenId};
use crate::identity::Actor;
use crate::migration;
use crate::state::canonical::Format;

/// What every command implements. The behaviour of a released command must never change, since nodes replay old entries (rule
/// P22 in docs/internals/protocol.md).
pub(crate) trait CommandHandler {
    /// The command's name in logs, metrics and the audit chain.
    const NAME: &'static str;
    const ALLOWED_SENDERS: Senders;
    /// The lowest cluster version that allows the command, if the previous release does not know it (rule P22).
    const MIN_CLUSTER_VERSION: u32 = 0;
    /// Whether the command is a decision of the leader, and therefore valid only in the Raft term in which it was made (rule
    /// P7).
    const NEEDS_TERM: bool = false;
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::Never;

    fn is_allowed_for(&self, actor: &Actor) -> bool {
        Self::ALLOWED_SENDERS.includes(actor)
    }

    /// For a command that users send with a request id, the [`hash_request`] of its content. A retry with the same request id
    /// must have the same hash (rule P25). The hash leaves out ids that the receiving node generates, since those differ in
    /// each attempt.
    fn request_hash(&self, _: Format) -> Option<[u8; 32]> {
        None
    }

    /// The project that the command concerns. For some commands, the sender's role is checked in this project.
    ///
    /// The audit chain also records a user's command that emits no event of its own, such as a refused command. A generic event
    /// is emitted for such a command, and names this project.
    fn project(&self) -> Option<&ProjectName> {
        None
    }

    /// Writes the command's arguments for the audit chain. Commands that users can send override this method. Secrets must not
    /// be written. Public keys are left out too, because they mean nothing to a person who reads the events.
    fn audit_arguments(&self, _: &mut Arguments) {}

    /// Carries out the command. `tx` reads the state and collects the changes and events.
    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult;
}

/// Who is allowed to send a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Senders {
    /// Users, and the cluster itself.
    Users,
    /// Only the cluster itself, usually a background task of the leader.
    System,
    /// Nodes, and the cluster itself. For example, a client that is still joining the cluster cannot be a sender, so a node
    /// sends the command on the client's behalf.
    Nodes,
    /// The command overrides [`CommandHandler::is_allowed_for`], for example so that a host can report only about itself (rule
    /// P18).
    Custom,
}

impl Senders {
    pub(crate) const fn includes(self, actor: &Actor) -> bool {
        match self {
            Self::Users => matches!(actor, Actor::User(_) | Actor::System),
            Self::System => matches!(actor, Actor::System),
            Self::Nodes => matches!(actor, Actor::Node(_) | Actor::System),
            Self::Custom => false,
        }
    }
}

/// Says when a command is refused because of the backlog (rule P26).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BacklogRefusal {
    /// The command is never refused. This is for commands that stop runners, report what happened on a host, or help to repair the cluster.
    Never,
    /// The command is refused while the backlog is full. This is for new requests that do not start runners.
    WhenFull,
    /// A user's command is refused when the backlog is three quarters full, and any other sender's when it is full. This is for
    /// commands that start runners, because a runner causes events for as long as it runs.
    WhenNearlyFull,
}

/// The type that a variant of [`Command`] holds: the command itself, or a `Box` of it.
macro_rules! variant_type {
    ($name:ident) => { $name };
    ($name:ident $pointer:ident) => { $pointer<$name> };
}

/// Defines the enum of all commands, and dispatches each to its own [`CommandHandler`].
macro_rules! commands {
    ($($module:ident::$name:ident $(in $pointer:ident)?,)*) => {
        $(pub use $module::$name;)*

        /// Everything that can change replicated state.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum Command {
            $($name(variant_type!($name $($pointer)?)),)*
            /// Several commands in one Raft entry, each with its own sender and reply. A refused command does not affect the
            /// others. Batches cannot be nested.
            Batch(Vec<Entry>),
        }

        impl Command {
            /// The names of all commands, as they appear in the audit chain.
            pub const NAMES: &'static [&'static str] = &[$($name::NAME,)*];

            /// The command's name in logs and metrics.
            #[must_use]
            pub const fn name(&self) -> &'static str {
                match self {
                    $(Self::$name(_) => $name::NAME,)*
                    Self::Batch(_) => "batch",
                }
            }

            /// The cluster version since which the command is allowed: its `MIN_CLUSTER_VERSION`.
            #[must_use]
            pub const fn min_cluster_version(&self) -> u32 {
                match self {
                    $(Self::$name(_) => $name::MIN_CLUSTER_VERSION,)*
                    Self::Batch(_) => 0,
                }
            }

            pub(crate) const fn needs_term(&self) -> bool {
                match self {
                    $(Self::$name(_) => $name::NEEDS_TERM,)*
                    Self::Batch(_) => false,
                }
            }

            pub(crate) const fn backlog_refusal(&self) -> BacklogRefusal {
                match self {
                    $(Self::$name(_) => $name::BACKLOG_REFUSAL,)*
                    Self::Batch(_) => BacklogRefusal::Never,
                }
            }

            pub(crate) fn is_allowed_for(&self, actor: &Actor) -> bool {
                match self {
                    $(Self::$name(command) => command.is_allowed_for(actor),)*
                    // Each command in a batch is authorized separately, so this arm only serves to refuse a nested batch.
                    Self::Batch(_) => false,
                }
            }

            pub(crate) fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
                match self {
                    $(Self::$name(command) => command.request_hash(format),)*
                    Self::Batch(_) => None,
                }
            }

            pub(crate) fn project(&self) -> Option<&ProjectName> {
                match self {
                    $(Self::$name(command) => command.project(),)*
                    Self::Batch(_) => None,
                }
            }

            pub(crate) fn audit_arguments(&self, audit: &mut Arguments) {
                match self {
                    $(Self::$name(command) => command.audit_arguments(audit),)*
                    Self::Batch(_) => {}
                }
            }

            pub(crate) fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
                match self {
                    $(Self::$name(command) => command.apply(tx),)*
                    Self::Batch(_) => Err(Rejected::new(Code::NotAllowed, "batches cannot be nested", "")),
                }
            }
        }
    };
}

commands! {
    init_cluster::InitCluster in Box,
    raise_incarnation::RaiseIncarnation,
    create_project::CreateProject,
    set_quota::SetQuota,
    set_resource_quotas::SetResourceQuotas,
    update_project::UpdateProject,
    remove_project::RemoveProject,
    use_terminal::UseTerminal,
    set_roles::SetRoles,
    remove_user::RemoveUser,
    create_schedule::CreateSchedule in Box,
    fire_schedule::FireSchedule,
    remove_schedule::RemoveSchedule,
    add_channel::AddChannel in Box,
    remove_channel::RemoveChannel,
    record_delivery::RecordDelivery,
    record_listener_progress::RecordListenerProgress,
    stop_overdue::StopOverdue,
    recover_task::RecoverTask,
    advance_setup::AdvanceSetup in Box,
    withdraw_concern::WithdrawConcern,
    ask_about_task::AskAboutTask,
    open_question::OpenQuestion in Box,
    answer_question::AnswerQuestion,
    settle_question::SettleQuestion,
    add_policy::AddPolicy,
    remove_policy::RemovePolicy,
    launch::Launch,
    launch_tasks::LaunchTasks,
    choose_attempt::ChooseAttempt,
    accept_task::AcceptTask,
    archive_session::ArchiveSession,
    set_profile::SetProfile,
    assign::Assign,
    report::Report,
    host_connect::HostConnect,
    host_unreachable::HostUnreachable,
    host_reachable::HostReachable,
    kill::Kill,
    restart::Restart,
    pause_runner::PauseRunner,
    cordon_host::CordonHost,
    label_host::LabelHost,
    taint_host::TaintHost,
    set_resources::SetResources,
    remove_host::RemoveHost,
    set_pool::SetPool in Box,
    remove_pool::RemovePool,
    order_host::OrderHost,
    advance_order::AdvanceOrder,
    create_token::CreateToken,
    revoke_token::RevokeToken,
    create_bearer::CreateBearer,
    admit_device::AdmitDevice,
    revoke_bearer::RevokeBearer,
    redeem_token::RedeemToken,
    register_key::RegisterKey,
    set_node_address::SetNodeAddress,
    trim::Trim,
    reset_clock::ResetClock,
    fence_host::FenceHost,
    // A cluster's only host has no deadlines for its runners, and maintenance extends them. This records that they are back to
    // normal afterwards.
    mark_lease_bounded::MarkLeaseBounded,
    confirm_reboot::ConfirmReboot,
    stop_waiting_for_host::StopWaitingForHost,
    declare_runner_dead::DeclareRunnerDead,
    declare_host_dead::DeclareHostDead,
    drain_host::DrainHost,
    remove_node::RemoveNode,
    finalize::Finalize,
    migration::Migrate,
    set_maintenance::SetMaintenance,
    reserve_node::ReserveNode,
    // After a restore, revokes the public keys that had been revoked since the backup was made.
    revoke_keys::RevokeKeys,
    adopt_runner::AdoptRunner,
    record_node_event::RecordNodeEvent,
    record_export_progress::RecordExportProgress,
    drop_history::DropHistory,
    change_ca::ChangeCa,
    // After a restore, records a host that the cluster no longer knows, because it joined after the backup was made.
    record_forgotten_host::RecordForgottenHost,
    record_found_name::RecordFoundName,
    dismiss_restore::DismissRestore,
    set_secret::SetSecret,
    set_provider::SetProvider,
    charge_usage::ChargeUsage,
    set_budget::SetBudget,
    reset_budget::ResetBudget,
    renew_budgets::RenewBudgets,
    restore_budgets::RestoreBudgets,
    set_prices::SetPrices,
    trim_spending::TrimSpending,
    // Records that the session store, which holds the conversations and files of coding agents, is in use.
    init_store::InitStore,
    join_session::JoinSession,
    record_session_summaries::RecordSessionSummaries,
    record_programs::RecordPrograms,
    record_quiet_tasks::RecordQuietTasks,
    move_session::MoveSession,
    preempt::Preempt,
    record_memory_pressure::RecordMemoryPressure,
    delete_session::DeleteSession,
    drop_sessions::DropSessions,
    adopt_session::AdoptSession in Box,
    send_messages::SendMessages,
    collect_messages::CollectMessages,
    withdraw_message::WithdrawMessage,
    record_node_presence::RecordNodePresence,
    record_action::RecordAction,
    connect_forge::ConnectForge in Box,
    disconnect_forge::DisconnectForge,
    record_poll::RecordPoll,
    publish_session::PublishSession,
    advance_pull::AdvancePull in Box,
    record_overlaps::RecordOverlaps,
    sign_in::SignIn in Box,
    record_account_check::RecordAccountCheck in Box,
    decide_login::DecideLogin,
    record_command_line::RecordCommandLine,
}

pub use adopt_session::RunDefinition;
pub use advance_order::OrderStep;
pub use advance_pull::{PullLaunch, PullMessage};
pub use assign::{PLACEMENTS_MAX, Placement};
pub use change_ca::FORMER_CAS_MAX;
pub(crate) use change_ca::mark_ca_exposed;
pub use host_connect::LISTED_MAX;
pub(crate) use host_connect::mark_not_listed;
pub use kill::Selector;
pub use launch::LAUNCH_COUNT_MAX;
pub use record_account_check::AccountCheck;
pub use record_node_event::NodeNote;
pub use record_session_summaries::SessionNote;
pub use redeem_token::Joiner;
pub use report::{OBSERVATIONS_MAX, Observation};
pub use reserve_node::RESERVED_MAX;
pub(crate) use reserve_node::is_reserved;
pub use revoke_keys::REVOKE_KEYS_MAX;
pub(crate) use set_roles::{revoke_unused_join_tokens, store_roles};
pub use trim::{EventRetention, SETTLED_RUNNERS_MAX};

/// The cluster version that is not released yet. The earlier ones are frozen, so every changed effect waits for this one (rule
/// P22).
pub const NEWEST_CLUSTER_VERSION: u32 = 11;

/// The cluster version of the previous release, and the oldest that a node serves. For earlier ones, see [`crate::migration`].
pub const OLDEST_CLUSTER_VERSION: u32 = 10;

/// The maximum number of commands in a batch. The changes of a batch go into one database write, which must not get too large.
pub const BATCH_MAX: usize = 1024;

/// The hash of a command's name and content (rule P25). It is always `Some`, so that `request_hash` can return it directly.
pub(crate) fn hash_request<C: CommandHandler>(format: Format, content: &impl Serialize) -> Option<[u8; 32]> {
    Some(format.hash(&(C::NAME, content)))
}

/// The result of a successful command: the reply, and the short form of it that is remembered for retries (rule P25).
pub(crate) struct Success {
    pub(crate) reply: Reply,
    pub(crate) stored: StoredReply,
}

/// What a command's `apply` returns.
pub(crate) type CommandResult = Result<Success, Rejected>;

impl Success {
    /// A success that is remembered as a plain `Done`, whatever `reply` is. Commands without a request id use this too, since
    /// their replies are never looked up for a retry.
    pub(crate) const fn done(reply: Reply) -> Self {
        Self { reply, stored: StoredReply::Done }
    }

    pub(crate) fn with_project_name(name: ProjectName) -> Self {
        Self { reply: Reply::Project(name.clone()), stored: StoredReply::Project(name) }
    }

    pub(crate) const fn with_host_id(id: HostId) -> Self {
        Self { reply: Reply::Host(id), stored: StoredReply::Host(id) }
    }

    pub(crate) const fn with_token_or_device_id(id: TokenId) -> Self {
        Self { reply: Reply::Token(id), stored: StoredReply::Token(id) }
    }

    /// `queue_reason` says why the new runners wait. It is empty if they can start.
    pub(crate) fn launched(runners: Vec<RunnerId>, queue_reason: String) -> Self {
        let (kept, count) = ids_to_store(&runners);
        let stored = StoredReply::Launched { runners: kept, count, queued: queue_reason.clone() };
        Self { reply: Reply::Launched { runners, queued: queue_reason }, stored }
    }

    pub(crate) fn stopping(runners: Vec<RunnerId>) -> Self {
        let (kept, count) = ids_to_store(&runners);
        Self { reply: Reply::Stopping { runners }, stored: StoredReply::Stopping { runners: kept, count } }
    }
}

/// Returns the runner ids to store in a dedup row, and the number of runners. If there are too many runners, no ids are stored.
fn ids_to_store(runners: &[RunnerId]) -> (Vec<RunnerId>, u32) {
    let count = u32::try_from(runners.len()).unwrap_or(u32::MAX);
    let kept = if runners.len() <= STORED_RUNNER_IDS_MAX { runners.to_vec() } else { Vec::new() };
    (kept, count)
}
