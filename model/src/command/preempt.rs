//! Preemption to make room for a waiting runner, checked again against the newest state.

use crate::command::{Body, CommandResult, Growth, REVISED_SINCE, Success, Who};
use crate::id::{HostId, RunnerId};
use crate::parking::{Parked, Reason, Victim, park};
use crate::reply::{Code, Rejected, Reply};
use crate::runner::RunnerState;
use crate::spending::Cost;
use crate::tx::Tx;

/// Parks all of the victims or none, and nominates their host for the runner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Preempt {
    pub runner: RunnerId,
    pub host: HostId,
    pub victims: Vec<RunnerId>,
}

impl Body for Preempt {
    const NAME: &'static str = "preempt";
    const WHO: Who = Who::Cluster;
    const SINCE: u32 = REVISED_SINCE;
    const GROWTH: Growth = Growth::Optional;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let outdated = |id| Rejected::new(Code::Fenced, format!("runner {id} is no longer as planned"), "");
        let waiting = tx.state().runner(self.runner).filter(|runner| runner.state == RunnerState::Pending);
        let mut waiting = waiting.cloned().ok_or_else(|| outdated(self.runner))?;
        for id in &self.victims {
            let runner = tx.state().runner(*id).filter(|runner| runner.host == Some(self.host));
            let runner = runner.cloned().ok_or_else(|| outdated(*id))?;
            let victim = Victim::of(tx.state(), &runner, tx.now());
            let (reason, request) = match victim.filter(|it| it.yields_to(&runner, waiting.spec.priority)) {
                Some(Victim::Blocked(request)) => (Reason::Budget, request),
                Some(Victim::Idle) => (Reason::Preempted, Cost::default()),
                Some(Victim::Busy) | None => return Err(outdated(*id)),
            };
            park(tx, runner, Parked { reason, room_for: Some(self.runner), request });
        }
        waiting.marks.nominated = Some(self.host);
        tx.put_runner(waiting);
        Ok(Success::done(Reply::Done))
    }
}
