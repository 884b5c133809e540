//! Defines the mutants: bugs that the simulation injects on purpose, one at a time, to see whether a check
//! detects them. `MUTANTS.md` describes each; none is in the product. [`apply`] alters the state machine's
//! input, [`tables`] its output, [`leader`] the code around the lease timers, and the simulated links, disks
//! and clocks check [`World::is`].

mod apply;
mod hosts;
mod leader;
mod tables;

use super::world::World;

pub(super) use apply::{Replica, apply};

macro_rules! mutants {
    ($($(#[$doc:meta])* $variant:ident = $id:literal;)*) => {
        /// One deliberate bug.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Mutant {
            $($(#[$doc])* $variant,)*
        }

        impl Mutant {
            /// Every mutant, in the order of `MUTANTS.md`.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];

            /// As it is named in `MUTANTS.md`.
            #[must_use]
            pub const fn id(self) -> &'static str {
                match self { $(Self::$variant => $id,)* }
            }
        }
    };
}

mutants! {
    GrantAfterFence = "grant-after-fence";
    EitherClock = "either-clock";
    LeaseFromReceipt = "lease-from-receipt";
    AbsenceIsDeath = "absence-is-death";
    EpochWithoutIncarnation = "epoch-without-incarnation";
    CachedGrant = "cached-grant";
    MonotonicClock = "monotonic-clock";
    LateStart = "late-start";
    QuotaAtProposal = "quota-at-proposal";
    HashOrder = "hash-order";
    WallClockInApply = "wall-clock-in-apply";
    DedupByCount = "dedup-by-count";
    NoWaitAfterElection = "no-wait-after-election";
    LeaseWithoutQuorum = "lease-without-quorum";
    FenceWithoutEpoch = "fence-without-epoch";
    RestartRenewsLease = "restart-renews-lease";
    SilentShimDeath = "silent-shim-death";
    OldGeneration = "old-generation";
    LaunchNotIdempotent = "launch-not-idempotent";
    TokenUsedLate = "token-used-late";
    RemovedNotCut = "removed-not-cut";
    BootsStartTheWaitAnew = "boots-start-the-wait-anew";
    LeftoversForEver = "leftovers-for-ever";
    DrainMovesTheFinished = "drain-moves-the-finished";
    ListUndoesKill = "list-undoes-kill";
    ReinstalledIsAnother = "reinstalled-is-another";
    ShutdownIsAWish = "shutdown-is-a-wish";
    StartsWhatRan = "starts-what-ran";
    OrdersOnlyTheNew = "orders-only-the-new";
    LaterIncarnationWins = "later-incarnation-wins";
    LongListRefused = "long-list-refused";
    ReportBringsItsTime = "report-brings-its-time";
    ResetHasATime = "reset-has-a-time";
    RefusedForGood = "refused-for-good";
    SilenceIsAge = "silence-is-age";
    QuotaForNewcomers = "quota-for-newcomers";
    TrimByTheHour = "trim-by-the-hour";
    PauseLiftsDeadline = "pause-lifts-deadline";
    UnpauseIsLost = "unpause-is-lost";
    AnyGrantThaws = "any-grant-thaws";
    ThawIsLost = "thaw-is-lost";
    ProxyWithoutDeadline = "proxy-without-deadline";
    NoEstimate = "no-estimate";
    ReportsAddUp = "reports-add-up";
    OneLedger = "one-ledger";
    AskWithoutRevision = "ask-without-revision";
    ReturnedGrantIsUsed = "returned-grant-is-used";
    FenceFreesGrants = "fence-frees-grants";
    RunningIsFree = "running-is-free";
    GrantOutlivesPeriod = "grant-outlives-period";
    GrantByExactClock = "grant-by-exact-clock";
    NoRecall = "no-recall";
    PeriodNeverEnds = "period-never-ends";
    DayOf24Hours = "day-of-24-hours";
    FiresAgain = "fires-again";
    MissedTimesPileUp = "missed-times-pile-up";
    MissedTimeIsLost = "missed-time-is-lost";
    TimesOverlap = "times-overlap";
    NextTimeIn24Hours = "next-time-in-24-hours";
}

/// Whether this build can inject bugs.
pub const CAN_BE_CHOSEN: bool = cfg!(any(test, feature = "mutants"));

impl Mutant {
    /// The mutant with this id.
    #[must_use]
    pub fn named(id: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|mutant| mutant.id() == id)
    }

    /// Whether only a load that lasts for hours reveals it.
    #[must_use]
    pub const fn takes_hours(self) -> bool {
        matches!(self, Self::TrimByTheHour)
    }

    /// Whether only a daylight saving change reveals it.
    #[must_use]
    pub const fn takes_months(self) -> bool {
        matches!(self, Self::DayOf24Hours | Self::NextTimeIn24Hours)
    }

    /// Whether it belongs to the simulation in [`crate::spending`]. Those mutants come last in the list.
    #[must_use]
    pub const fn is_of_spending(self) -> bool {
        self as usize >= Self::ProxyWithoutDeadline as usize
    }
}

impl World {
    /// Whether this simulation injects the bug.
    pub(super) fn is(&self, mutant: Mutant) -> bool {
        CAN_BE_CHOSEN && self.plan.mutant == Some(mutant)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutants_md_lists_exactly_the_defined_mutants() {
        let page = include_str!("../../MUTANTS.md");
        let ids = page.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
        let known: Vec<&str> = Mutant::ALL.iter().map(|mutant| mutant.id()).collect();
        assert_eq!(ids.collect::<Vec<_>>(), known);
        assert_eq!(Mutant::named("hash-order"), Some(Mutant::HashOrder));
    }
}
