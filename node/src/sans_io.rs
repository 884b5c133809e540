//! Exports the node's decision logic to the cluster simulator in `chaos/sim`. This logic does no I/O and reads no clock. The
//! real node calls the same functions, so the simulator tests the production code.

pub use crate::health::clock::{VoterClocks, exceeds_skew_tolerance};
pub use crate::hosts::sent_state::{ChangedRunners, NewConnection, SentState};
pub use crate::hosts::welcome::MessageIntervals;
pub use crate::leader::judge::{RenewalDecision, RenewalReply, decide_renewal};
pub use crate::leader::lease::{HostView, LeaseState, Leases, Moment, Renewal, RenewalAnswer};
pub use crate::leader::membership::{MembershipChange, MembershipInputs};
pub use crate::leader::planning_input::{
    ClusterClock, FORGOTTEN_HOSTS_WAIT, QueuePlan, plan_queue, remaining_host_wait,
};
pub use crate::leader::speculative::predict_placements;
pub use crate::leader::trimming::TrimSchedule;
pub use crate::link::hello::{
    Refusal, already_started_runners, check_cluster, hello_entry, interpret_hello_reply,
};
pub use crate::link::ingest::{build_acknowledgement, build_report_entry};
pub use stratavore_raft::MemberInfo;

/// The logic of the command `stratavore cluster clock reset`.
pub mod clock_reset {
    pub use crate::api::clock_reset::{
        EXTRA_ATTEMPTS_MAX, RECHECK_DELAY, build_reset_command, is_cluster_time_ahead,
    };
}

/// The logic of budgets, which limit spending on AI models, and of schedules, which start jobs at set times.
pub mod spending {
    pub use crate::cron::next_occurrence as next_time;
    pub use crate::leader::schedules::due_schedule_commands;
    pub use crate::spending::calendar::{due_renewals, period_containing};
    pub use crate::spending::reports::HostUsageReports;
}

/// Conversions for the API. Most of these functions turn the request that they are named after into a command for the Raft log.
/// `filter_from_proto` converts the filter of a query, and `status_for_rejection` turns the rejection of a command into a gRPC
/// status.
pub mod requests {
    pub use crate::convert::command::{
        adopt, cordon, create_project, create_token, kill, label, launch, redeem_token, remove_host, restart,
        revoke_token, set_quota,
    };
    pub use crate::convert::runner::filter_from_proto;
    pub use crate::error::status::status_for_rejection;
}

/// How a host's call for a session's messages is answered.
pub mod mail {
    pub use crate::sessions::mail::{answer_if_applied, collection_of};
}
