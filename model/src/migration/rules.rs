//! The rules that earlier cluster versions applied in place of today's. The code that a rule concerns asks
//! [`State::has_old_rule`]. None of this may change, since it decides what committed entries do (rule P22 in
//! docs/internals/protocol.md).

use crate::state::State;

/// A way in which an earlier cluster version applies entries differently.
#[derive(Debug, Clone, Copy)]
pub(crate) enum OldRule {
    /// Whether a runner restarts depends on how the cluster learns of its end: see [`super::first_ends`].
    FirstEnds,
    /// A host has at most one unconfirmed reboot, and its hello is handled as in [`super::first_hellos`].
    FirstHellos,
    /// Launches, projects and exits keep only the fields of the first release.
    FirstFields,
    /// The limits are those of [`super::limits`].
    FirstLimits,
    /// Each part of a batch is applied at its sender's time, instead of the leader's.
    PartsKeepTheirTime,
    /// An audit record does not show where an argument was cut.
    UnmarkedAuditCuts,
    /// Nothing records when a project was last served.
    NoFairShares,
    /// A runner that cannot start keeps its quota place.
    NoLending,
    /// Lowering a quota takes no quota place back.
    SurplusAdmissionsStay,
    /// `--no-queue` does not look at the hosts' room.
    UncheckedRoom,
    /// A runner whose command is unknown can be restarted.
    UncheckedRestarts,
    /// Removing a node does not replace the CA.
    UnchangingCa,
    /// Every user is an admin.
    NoRoles,
    /// Runners that are pinned to a host's name do not follow a new host of that name.
    NoRepinning,
    /// The key of an unknown host cannot be revoked.
    UnknownHostsKeepKeys,
    /// Maintenance extends a lease when it begins, even that of an unreachable host.
    MaintenanceForAllHosts,
    /// A clock reset takes the sender's time, and admits request ids that might have been forgotten.
    FirstClockReset,
    /// Rows and requests are hashed without the names of their fields.
    UntaggedHashes,
    /// The event of a runner's end does not carry the exit.
    EventsWithoutExit,
    /// A hello from another boot is believed at once, and so are its runners.
    TrustedBoots,
    /// After a restore, a host's runners and sessions are adopted with fewer checks.
    FirstRecoveries,
    /// An expired lease counts as a host's failure, and nothing caps or cancels the delay after those.
    FirstBackOff,
    /// Messages and late answers are not stored.
    NoMailbox,
    /// A session leaves its host whatever that host has stored.
    NoUnsavedWork,
    /// Launches and hosts name no environments.
    NoEnvironments,
    /// A session records neither its success nor who resumed it, and its summary has no start or checks.
    BareSessions,
    /// A join token can outlive the API token that made it.
    TokensOutliveBearers,
    /// More blanks get a command past a denial.
    LiteralDenials,
    /// Only a stored token suggests a subscription.
    SubscriptionByTokenOnly,
    /// Only sessions are charged.
    NoPayers,
    /// A task has no result or report, and workflows follow its exit.
    NoResults,
    /// A new project gathers no evidence.
    NoEvidence,
    /// A hello from another boot is believed while the host is silent or sets no deadlines.
    TrustedBootsOfSilentHosts,
    /// After a restore, an end that is reported again can undo a restart.
    RepeatedEnds,
    /// A session that fails to start is not tried on another host.
    NoOtherHostTried,
    /// Pools and fleets neither replace nor remove silent hosts, nor record their unsaved work.
    NoHostReplacement,
    /// A budget parks no task, and stops no run that bypasses the proxy before it spends.
    BudgetsSpareTasks,
    /// An admin's row names no roles.
    ImplicitAdmins,
    /// Removing a user keeps their schedules, and drops their denials.
    RemovalLeavesSchedules,
    /// Anybody with the role can answer another person's session.
    UncheckedAnswers,
    /// Another spelling gets a command past a denial.
    DenialsByText,
    /// Every variable is a secret, and a session keeps none of its former users'.
    NoPlainVariables,
    /// The runners of a suspended user start and take input.
    SuspendedUsersRun,
    /// A sandbox does not fence its runner.
    NoSandboxFence,
    /// A task is not recovered after its host or sandbox has failed.
    HostFaultsEndTasks,
    /// Finished tasks, and those of an earlier boot, count as busy.
    EveryTaskIsBusy,
    /// A successor does not record that its branch was named.
    UnnamedBranches,
    /// Attempts count as an outcome only once one is chosen.
    UncountedAttempts,
    /// A new secret is not bound to its endpoint.
    UnscopedSecrets,
    /// A task without a limit passes cost thresholds silently.
    NoCostThresholds,
    /// A fleet's host does not record unsaved work.
    FleetsForgetUnsavedWork,
    /// A session has no record of its whole change, and is continued with `resume`.
    NoChanges,
    /// Tasks have no hold of their own.
    NoTaskHold,
    /// A host records only its last unsaved session.
    OneUnsavedRun,
    /// A withdrawn fence still counts as a loss.
    LossesAreFinal,
    /// A new value of a key counts as a new secret.
    RotationScopesSecrets,
    /// A new cost limit is given in whole dollars.
    WholeDollars,
    /// Sessions and projects record which features they need of a host: see [`super::hosts`].
    SessionsNeedFeatures,
    /// Whether a session is a task is guessed from its spec and its summary: see [`super::tasks`].
    GuessedTasks,
    /// A resume can replace a session's request, and only the branch that its own launch names counts for its pull request.
    RequestsAndTargetsAreLost,
    /// A guarded session loses its person's settings.
    GuardedLoseSettings,
    /// A session forgets a pull request when it gets another.
    OnlyNewestPull,
    /// A check or an update needs its coding agent and a budget from the start, and no task has check runs.
    ChecksNeedModel,
    /// A task that was stopped is judged anew by a later check or update.
    ChecksForgetStops,
    /// A forge's default branch stays as it was when the project was connected.
    FixedDefaultBranch,
    /// A launch from the project's repository does not change the amount of its file's budget.
    FixedRepositoryBudgets,
    /// A new project allows every package registry: see [`super::presets`].
    EveryRegistry,
    /// The tool calls that a replaced run reports late leave no warning.
    LateCallsAreNotNamed,
    /// A session's budgets end with its row, even if sessions that it has started remain.
    BudgetsEndWithParents,
    /// The choice among attempts ignores their warnings and their remaining failures.
    DoubtsAreNotRanked,
    /// A notification that its service refuses is never set aside.
    RefusalsBlockChannels,
    /// Dismissing a warning forgets the dismissals of those that are not reported at that moment.
    DismissalsAreForgotten,
    /// After a restore, a session has only what the first record of its journal says, and no warning.
    RestoresForgetTasks,
    /// A project has no setup, and no task waits for one.
    NoSetups,
    /// A cost limit below the amount spent is taken as an answer.
    LimitsBelowSpending,
}

impl OldRule {
    /// Whether the rule holds at this cluster version.
    pub(crate) const fn holds_at(self, version: u32) -> bool {
        let replaced_in = match self {
            Self::FirstEnds
            | Self::FirstHellos
            | Self::FirstFields
            | Self::FirstLimits
            | Self::PartsKeepTheirTime
            | Self::UnmarkedAuditCuts
            | Self::NoFairShares
            | Self::NoLending
            | Self::SurplusAdmissionsStay
            | Self::UncheckedRoom
            | Self::UncheckedRestarts
            | Self::UnchangingCa
            | Self::NoRoles
            | Self::NoRepinning
            | Self::UnknownHostsKeepKeys
            | Self::MaintenanceForAllHosts
            | Self::FirstClockReset => 6,
            Self::UntaggedHashes
            | Self::EventsWithoutExit
            | Self::TrustedBoots
            | Self::FirstRecoveries
            | Self::FirstBackOff
            | Self::NoMailbox
            | Self::NoUnsavedWork
            | Self::NoEnvironments
            | Self::BareSessions
            | Self::TokensOutliveBearers
            | Self::LiteralDenials
            | Self::SubscriptionByTokenOnly
            | Self::NoPayers => 7,
            Self::NoResults
            | Self::NoEvidence
            | Self::TrustedBootsOfSilentHosts
            | Self::RepeatedEnds
            | Self::NoOtherHostTried
            | Self::NoHostReplacement
            | Self::BudgetsSpareTasks
            | Self::ImplicitAdmins
            | Self::RemovalLeavesSchedules
            | Self::UncheckedAnswers
            | Self::DenialsByText
            | Self::NoPlainVariables => 8,
            Self::SuspendedUsersRun
            | Self::NoSandboxFence
            | Self::HostFaultsEndTasks
            | Self::EveryTaskIsBusy
            | Self::UnnamedBranches
            | Self::UncountedAttempts
            | Self::UnscopedSecrets
            | Self::NoCostThresholds
            | Self::FleetsForgetUnsavedWork => 9,
            Self::NoChanges
            | Self::NoTaskHold
            | Self::OneUnsavedRun
            | Self::LossesAreFinal
            | Self::RotationScopesSecrets
            | Self::WholeDollars => 10,
            Self::SessionsNeedFeatures
            | Self::GuessedTasks
            | Self::RequestsAndTargetsAreLost
            | Self::GuardedLoseSettings
            | Self::OnlyNewestPull
            | Self::ChecksForgetStops
            | Self::FixedDefaultBranch
            | Self::FixedRepositoryBudgets
            | Self::EveryRegistry
            | Self::ChecksNeedModel
            | Self::RefusalsBlockChannels
            | Self::DismissalsAreForgotten
            | Self::RestoresForgetTasks
            | Self::NoSetups
            | Self::LimitsBelowSpending
            | Self::BudgetsEndWithParents
            | Self::LateCallsAreNotNamed
            | Self::DoubtsAreNotRanked => 11,
        };
        version < replaced_in
    }
}

impl State {
    pub(crate) fn has_old_rule(&self, rule: OldRule) -> bool {
        self.cluster().is_none_or(|cluster| rule.holds_at(cluster.version))
    }
}
