//! Exports the node's decision logic, which does no I/O and reads no clock, to the simulation in `chaos/sim`.
//! The node's own tasks call the same functions.

pub use crate::health::clock::{Clocks, is_off};
pub use crate::hosts::sent_state::{ChangedRunners, NewConnection, SentState};
pub use crate::hosts::welcome::Periods;
pub use crate::leader::judge::{RenewalDecision, RenewalReply, decide_renewal};
pub use crate::leader::lease::{HostView, LeaseState, Leases, Moment, Renewal, RenewalAnswer};
pub use crate::leader::membership::{Members, MembershipChange};
pub use crate::leader::planning_input::{FORGOTTEN_HOSTS_WAIT, QueuePlan, StateClock, plan_queue};
pub use crate::leader::speculative::placements;
pub use crate::leader::trimming::Trimming;
pub use crate::link::hello::{Refusal, check_cluster, hello_entry, known_starts, outcome};
pub use crate::link::ingest::{acknowledgement, report_entry};
pub use stratavore_raft::MemberInfo;

/// The logic of the command `stratavore cluster clock reset`.
pub mod clock_reset {
    pub use crate::api::clock_reset::{DECIDED_WITHIN, RESETS_MAX, is_ahead, reset};
}

/// The logic of budgets, which limit spending, and of schedules, which launch runners at set times.
pub mod spending {
    pub use crate::cron::next as next_time;
    pub use crate::leader::schedules::due;
    pub use crate::spending::calendar::{renewals, window};
    pub use crate::spending::reports::Reports;
}

/// Maps API requests to proposals and queries, and refusals to replies.
pub mod requests {
    pub use crate::convert::command::{
        adopt, cordon, create_project, create_token, kill, label, launch, redeem, remove_host, restart,
        revoke_token, set_quota,
    };
    pub use crate::convert::runner::filter_of;
    pub use crate::grpc::status::refused;
}
