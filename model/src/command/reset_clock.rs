//! The replicated command `ResetClock`, behind `stratavore cluster clock reset` (rule P4 in docs/protocol.md). Cluster time is the
//! replicated clock, which follows the leader's timestamps in the log. No other command sets it back.
//!
//! The clock's `dedup_floor` is the time before which request ids are refused, because their replies may have been forgotten. A request id
//! contains the time of its creation. The clock's `age` is the time by which old data is deleted.

use std::sync::Arc;

use serde::Serialize;

use super::raise_incarnation::revoke_unused_tokens;
use crate::audit::Arguments;
use crate::cluster::{ClockRecord, ClusterRecord};
use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6, hash};
use crate::dedup::WINDOW_MS;
use crate::event::EventKind;
use crate::reply::{Rejected, Reply};
use crate::row::Row;
use crate::time::Millis;
use crate::tx::Tx;

/// Sets cluster time back after a wrong clock drove it ahead. This revokes unused join tokens, whose expiry times are wrong.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ResetClock {
    /// The new time. It is [`Self::BY_LEADER`] or, before cluster version 6, the time of the node that received the request.
    pub to: Millis,
}

impl ResetClock {
    /// The value of `to` that means the leader's timestamp on this entry, `tx.stamp` (rule P4).
    /// Unlike a real time it is the same in every attempt, so a retry is recognised (rule P25).
    pub const BY_LEADER: Millis = Millis(0);
}

impl CommandHandler for ResetClock {
    const NAME: &'static str = "reset_clock";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        if self.to != Self::BY_LEADER {
            audit.add("to_ms", self.to.0);
        }
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let (clock, is_version_6) = (tx.state().clock(), tx.state().is_at(VERSION_6));
        let to = if is_version_6 && self.to == Self::BY_LEADER { tx.stamp } else { self.to };
        if to >= clock.now && self.to == Self::BY_LEADER {
            // Cluster time is not ahead of the leader's clock, so there is nothing to do.
            return Ok(Success::done(Reply::Done));
        }
        if to >= clock.now {
            let message =
                "the cluster's time is not ahead of its nodes' clocks, so there is nothing to lower";
            return Err(Rejected::bad_argument("to", message, "time that is behind moves forward by itself"));
        }
        let reason = format!("the cluster's time was lowered from {} to {to}", clock.now);
        // The wrong time may have made the cluster forget any request up to now, so the floor is lowered no further than the new time
        // (rule P25). It must be lowered that far, or every fresh id would be refused. Older cluster versions lower it further, by the
        // time for which requests are remembered.
        let new_floor = if is_version_6 { to } else { to.minus(WINDOW_MS) };
        tx.put_clock(ClockRecord {
            now: to,
            age: clock.age.min(to),
            dedup_floor: clock.dedup_floor.min(new_floor),
        });
        end_maintenance(tx, to);
        tx.event(EventKind::SystemAlert, &reason);
        revoke_unused_tokens(tx);
        Ok(Success::done(Reply::Done))
    }
}

/// Ends the cluster's maintenance period at `now` at the latest. Otherwise a period that is over would resume when the clock is set
/// back before its end (rule P4).
fn end_maintenance(tx: &mut Tx<'_>, now: Millis) {
    let Some(cluster) = tx.state().cluster().filter(|cluster| cluster.maintenance.is_some()).cloned() else {
        return;
    };
    let maintenance = cluster.maintenance.map(|maintenance| maintenance.ended_by(now));
    tx.put(Row::Cluster(Arc::new(ClusterRecord { maintenance, ..cluster })));
}

#[cfg(test)]
mod tests {
    //! `Lab` is an in-memory cluster. `lab.now` is its leader's clock, and `lab.user` applies a command as a user.

    use super::*;
    use crate::command::{EventRetention, Trim};
    use crate::lab::Lab;
    use crate::{Code, Command, DAY_MS, Role};

    #[test]
    fn p4_a_reset_lowers_the_time_and_revokes_tokens() {
        let mut lab = Lab::new();
        let true_time = lab.state.now();
        lab.pass(400 * DAY_MS);
        let token = lab.token(Role::User);
        lab.now = true_time;
        let reset = Command::ResetClock(ResetClock { to: true_time });
        lab.user(reset.clone()).unwrap();
        assert_eq!(lab.state.now(), true_time);
        assert_eq!(lab.join_user(token, "bob").unwrap_err().code, Code::TokenRevoked);
        assert_eq!(lab.user(reset).unwrap_err().code, Code::BadArgument);
    }

    const BY_LEADER: Command = Command::ResetClock(ResetClock { to: ResetClock::BY_LEADER });

    #[test]
    fn p4_the_time_is_lowered_to_the_leaders_timestamp() {
        let mut lab = Lab::new();
        let true_time = lab.state.now();
        lab.pass(3 * DAY_MS);
        lab.create_project("web", 5).unwrap();
        lab.now = true_time.plus(5000);
        lab.user(BY_LEADER).unwrap();
        assert_eq!(lab.state.now(), true_time.plus(5000));
        let token = lab.token(Role::User);
        lab.user(BY_LEADER).unwrap();
        assert_eq!(lab.state.now(), true_time.plus(5000));
        lab.join_user(token, "bob").expect("with nothing to lower no token is void");
    }

    #[test]
    fn p25_a_request_forgotten_under_the_wrong_time_is_not_applied_again() {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        // `v7(0)` is a request id that was created just now.
        let (true_time, request) = (lab.state.now(), lab.v7(0));
        lab.launch_with_request("web", request).unwrap();
        lab.pass(3 * DAY_MS);
        let events = EventRetention { age_ms: 0, count: 0, bytes: 0 };
        lab.system(Command::Trim(Trim { elapsed_ms: DAY_MS, events })).unwrap();
        assert_eq!(lab.state.dedup_rows(), 0);
        lab.now = true_time.plus(1000);
        lab.user(BY_LEADER).unwrap();
        assert_eq!(lab.launch_with_request("web", request).unwrap_err().code, Code::RequestIdExpired);
        assert_eq!(lab.state.runners().len(), 1);
        let fresh = lab.v7(0);
        lab.launch_with_request("web", fresh).unwrap();
    }
}
