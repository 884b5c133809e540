//! The replicated command `ResetClock`, which implements `stratavore cluster clock reset` (rule P4 in docs/internals/protocol.md).
//!
//! Cluster time follows the timestamps that the leader puts on Raft entries, and only this command can set it back. Its
//! `ClockRecord` holds three times:
//!
//! - `now` is cluster time itself.
//! - `retention_now` is a second clock, which decides when data is old enough to be deleted. It follows `now` at a limited speed.
//! - `dedup_floor` protects against applying a retried request twice. Every request id contains its creation time. An id created
//!   before the floor is refused, because the cluster might no longer remember whether it has applied that request.

use std::sync::Arc;

use serde::Serialize;

use super::raise_incarnation::revoke_unused_tokens;
use crate::apply::dedup::DEDUP_KEPT_MS;
use crate::apply::reply::{Rejected, Reply};
use crate::apply::tx::Tx;
use crate::cluster::{ClockRecord, ClusterRecord};
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::migration::OldRule;
use crate::state::canonical::Format;
use crate::state::row::Row;
use crate::time::Millis;

/// Sets cluster time back after a node's wrong clock has moved it into the future. This also revokes all unused join tokens,
/// because their expiry times were computed from the wrong time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ResetClock {
    /// The new cluster time. Nodes always send [`Self::LEADER_TIME`].
    pub to: Millis,
}

impl ResetClock {
    /// A special value of `to` that stands for the leader's timestamp on this Raft entry (rule P4). An actual timestamp in `to`
    /// would differ between a request and its retry. This value stays the same, so a retry is recognised as the same request
    /// (rule P25).
    pub const LEADER_TIME: Millis = Millis(0);
}

impl CommandHandler for ResetClock {
    const NAME: &'static str = "reset_clock";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        if self.to != Self::LEADER_TIME {
            audit.add("to_ms", self.to.0);
        }
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let (clock, is_old) = (tx.state().clock(), tx.state().has_old_rule(OldRule::FirstClockReset));
        let to = if !is_old && self.to == Self::LEADER_TIME { tx.entry_timestamp } else { self.to };
        if to >= clock.now && self.to == Self::LEADER_TIME {
            // Cluster time is not ahead of the leader's clock, so there is nothing to do.
            return Ok(Success::done(Reply::Done));
        }
        if to >= clock.now {
            let message =
                "the cluster's time is not ahead of its nodes' clocks, so there is nothing to lower";
            let advice = "no action is needed: if the cluster's time is behind, it catches up automatically";
            return Err(Rejected::bad_argument("to", message, advice));
        }
        let reason = format!("the cluster's time was lowered from {} to {to}", clock.now);
        // `dedup_floor` must come down to the new time, or every new request id would be refused. Lowering it further is unsafe:
        // the wrong time might have made the cluster forget earlier requests, and a retry of such a request would be applied
        // again (rule P25).
        let new_floor = if is_old { to.minus(DEDUP_KEPT_MS) } else { to };
        tx.put_clock(ClockRecord {
            now: to,
            retention_now: clock.retention_now.min(to),
            dedup_floor: clock.dedup_floor.min(new_floor),
        });
        end_maintenance(tx, to);
        tx.emit_event(EventKind::SystemAlert, &reason);
        revoke_unused_tokens(tx);
        Ok(Success::done(Reply::Done))
    }
}

/// Makes the maintenance period (an announced downtime of the nodes) end no later than `now`. Otherwise, setting the clock back
/// could bring a finished period back into effect (rule P4).
fn end_maintenance(tx: &mut Tx<'_>, now: Millis) {
    let Some(cluster) = tx.state().cluster().filter(|cluster| cluster.maintenance.is_some()).cloned() else {
        return;
    };
    let maintenance = cluster.maintenance.map(|maintenance| maintenance.ending_no_later_than(now));
    tx.put(Row::Cluster(Arc::new(ClusterRecord { maintenance, ..cluster })));
}

#[cfg(test)]
mod tests {
    //! `Lab` is an in-memory cluster. `lab.now` is its leader's clock, which `lab.advance_clock` advances. The prefix of a
    //! test's name is the rule that it checks.

    use super::*;
    use crate::command::{EventRetention, Trim};
    use crate::lab::Lab;
    use crate::{Code, Command, DAY_MS, Role};

    #[test]
    fn p4_a_reset_lowers_the_time_and_revokes_tokens() {
        let mut lab = Lab::new();
        let true_time = lab.state.now();
        lab.advance_clock(400 * DAY_MS);
        let token = lab.create_token(Role::User);
        lab.now = true_time;
        let reset = Command::ResetClock(ResetClock { to: true_time });
        lab.apply_as_admin(reset.clone()).unwrap();
        assert_eq!(lab.state.now(), true_time);
        assert_eq!(lab.join_user(token, "bob").unwrap_err().code, Code::TokenRevoked);
        assert_eq!(lab.apply_as_admin(reset).unwrap_err().code, Code::BadArgument);
    }

    const RESET_TO_LEADER_TIME: Command = Command::ResetClock(ResetClock { to: ResetClock::LEADER_TIME });

    #[test]
    fn p4_the_time_is_lowered_to_the_leaders_timestamp() {
        let mut lab = Lab::new();
        let true_time = lab.state.now();
        lab.advance_clock(3 * DAY_MS);
        lab.create_project("web", 5).unwrap();
        lab.now = true_time.plus(5000);
        lab.apply_as_admin(RESET_TO_LEADER_TIME).unwrap();
        assert_eq!(lab.state.now(), true_time.plus(5000));
        let token = lab.create_token(Role::User);
        lab.apply_as_admin(RESET_TO_LEADER_TIME).unwrap();
        assert_eq!(lab.state.now(), true_time.plus(5000));
        lab.join_user(token, "bob").expect("a reset that changes nothing revokes no token");
    }

    #[test]
    fn p25_a_request_forgotten_under_the_wrong_time_is_not_applied_again() {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (true_time, request) = (lab.state.now(), lab.request_id_with_age(0));
        lab.launch_with_request("web", request).unwrap();
        lab.advance_clock(3 * DAY_MS);
        // Keep all events: in `EventRetention`, 0 means no limit.
        let events = EventRetention { age_ms: 0, count: 0, bytes: 0 };
        // `Trim` deletes old data, including remembered requests.
        lab.apply_as_system(Command::Trim(Trim { elapsed_ms: DAY_MS, events })).unwrap();
        // The trim has made the cluster forget the request.
        assert_eq!(lab.state.dedup_row_count(), 0);
        lab.now = true_time.plus(1000);
        lab.apply_as_admin(RESET_TO_LEADER_TIME).unwrap();
        assert_eq!(lab.launch_with_request("web", request).unwrap_err().code, Code::RequestIdExpired);
        assert_eq!(lab.state.runners().len(), 1);
        let fresh = lab.request_id_with_age(0);
        lab.launch_with_request("web", fresh).unwrap();
    }
}
