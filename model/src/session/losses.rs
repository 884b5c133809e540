//! Stops a session that may be what kills its hosts (rule S14 in docs/internals/protocol.md).

use serde::Serialize;

use super::{SessionRecord, session_of_runner};
use crate::apply::tx::Tx;
use crate::migration::OldRule;
use crate::runner::lifecycle::{EpochEnd, HOST_FENCED, HOST_REBOOTED, requeue};
use crate::{HostId, HostRecord, Millis, RunnerRecord, State, Want};

/// A session is not resumed automatically once this many hosts have died under it within [`WINDOW_MS`].
const LOSSES_MAX: usize = 3;
const WINDOW_MS: u64 = 60 * 60 * 1000;
/// The reason of a runner's end when its session has reached [`LOSSES_MAX`].
pub(crate) const LOST_THREE_HOSTS: &str = "lost_three_hosts";
/// Nobody expects a task that was stopped longer ago to start again.
const CONTINUES_WITHIN_MS: u64 = 24 * 60 * 60 * 1000;
const HOST_RETURNED: &str = "host_returned";

/// A fence that has ended one of a session's runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Fence {
    pub host: HostId,
    pub at: Millis,
}

impl SessionRecord {
    /// Takes in the end of a run. Returns whether the session is below the limit.
    pub(super) fn count_loss(
        &mut self,
        state: &State,
        runner: &RunnerRecord,
        end: &EpochEnd,
        now: Millis,
    ) -> bool {
        let is_old = state.has_old_rule(OldRule::LossesAreFinal);
        // A user has restarted it since it reached the limit.
        if self.losses.len() >= LOSSES_MAX {
            self.losses.clear();
        }
        self.losses.retain(|at| now.since(*at) < WINDOW_MS);
        self.fences.retain(|fence| self.losses.contains(&fence.at));
        if [HOST_FENCED, HOST_REBOOTED].contains(&end.reason.as_str()) {
            self.losses.push(now);
        }
        let fenced_host = runner.host.filter(|_| !is_old && end.reason == HOST_FENCED);
        self.fences.extend(fenced_host.map(|host| Fence { host, at: now }));
        let is_below_limit = self.losses.len() < LOSSES_MAX;
        if !is_below_limit && is_old {
            self.losses.clear();
        }
        is_below_limit
    }

    /// Whether it is a task that only the limit keeps from running.
    fn is_stopped_by_limit(&self, state: &State, runner: &RunnerRecord) -> bool {
        runner.reason == LOST_THREE_HOSTS
            && runner.spec.is_agent_task()
            && runner.want == Want::Run
            && runner.ended_at.is_some_and(|at| state.now().since(at) < CONTINUES_WITHIN_MS)
            && self.owning_runner(state).is_none()
            && !self.is_accepted()
            && state.live_runner_named(&runner.name).is_none()
    }
}

/// Takes back the losses of a fenced host that has returned without a reboot, and so has not died. `host` is its record from before that.
pub(crate) fn withdraw_fences_of(tx: &mut Tx<'_>, host: &HostRecord) {
    for id in host.covered.keys() {
        let Some(runner) = tx.state().runner(*id).cloned() else { continue };
        let Some(mut session) = session_of_runner(tx.state(), &runner).cloned() else { continue };
        // An earlier fence of this host can have been followed by a reboot.
        let Some(index) = session.fences.iter().rposition(|fence| fence.host == host.id) else { continue };
        let fence = session.fences.remove(index);
        if let Some(index) = session.losses.iter().position(|at| *at == fence.at) {
            session.losses.remove(index);
        }
        let continues = !session.deleted && session.is_stopped_by_limit(tx.state(), &runner);
        tx.put(session.into());
        if continues {
            requeue(tx, runner, HOST_RETURNED);
        }
    }
}
