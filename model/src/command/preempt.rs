//! The replicated command `Preempt` frees capacity on a host for a waiting runner by parking sessions there. A parked session has released
//! its host, and resumes later. The scheduler chose the victims from an older state, so they are checked again.

use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Senders, Success, VERSION_6};
use crate::id::{HostId, RunnerId};
use crate::parking::{Parked, Reason, Victim, park};
use crate::reply::{Code, Rejected, Reply};
use crate::runner::RunnerState;
use crate::spending::Cost;
use crate::tx::Tx;

/// Parks all of the victims or none, and records their host as the one intended for `runner`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Preempt {
    /// The waiting runner that needs the capacity.
    pub runner: RunnerId,
    pub host: HostId,
    /// The runners on `host` whose sessions are to be parked.
    pub victims: Vec<RunnerId>,
}

impl CommandHandler for Preempt {
    const NAME: &'static str = "preempt";
    const ALLOWED_SENDERS: Senders = Senders::System;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let outdated = |id| Rejected::new(Code::Fenced, format!("runner {id} is no longer as planned"), "");
        let waiting = tx.state().runner(self.runner).filter(|runner| runner.state == RunnerState::Pending);
        let mut waiting = waiting.cloned().ok_or_else(|| outdated(self.runner))?;
        for id in &self.victims {
            let runner = tx.state().runner(*id).filter(|runner| runner.host == Some(self.host));
            let runner = runner.cloned().ok_or_else(|| outdated(*id))?;
            let victim = Victim::of(tx.state(), &runner, tx.now());
            let yielding = victim.filter(|victim| victim.yields_to(&runner, waiting.spec.priority));
            let (reason, request) = match yielding {
                // The session's next model request already waits for a budget; `request` is its cost.
                Some(Victim::Blocked(request)) => (Reason::Budget, request),
                Some(Victim::Idle) => (Reason::Preempted, Cost::default()),
                Some(Victim::Busy) | None => return Err(outdated(*id)),
            };
            park(tx, runner, Parked { reason, room_for: Some(self.runner), request });
        }
        // `nominated` is the host on which room was made for this runner.
        waiting.marks.nominated = Some(self.host);
        tx.put_runner(waiting);
        Ok(Success::done(Reply::Done))
    }
}
