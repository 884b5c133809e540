//! The replicated command `AdvanceSetup`: the leader's answer to a project that wants a [setup](crate::setup), or whose setup task has
//! ended without a last report.

use uuid::Uuid;

use super::{BacklogRefusal, Command, CommandHandler, CommandResult, PullLaunch, Senders, Success};
use crate::apply::tx::Tx;
use crate::identity::role;
use crate::limits::truncate_text;
use crate::{ProjectName, Reply, setup};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdvanceSetup {
    pub project: ProjectName,
    /// The wish that it answers. The other fields count only while the project still has it.
    pub wanted_by: Option<Uuid>,
    /// Without this and the next, the wish is dropped, and another waiting task can have its own.
    pub launch: Option<PullLaunch>,
    /// Why no setup can start. The waiting tasks go on without one.
    pub refusal: Option<String>,
}

impl CommandHandler for AdvanceSetup {
    const NAME: &'static str = "advance_setup";
    const MIN_CLUSTER_VERSION: u32 = 11;
    const ALLOWED_SENDERS: Senders = Senders::System;
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        setup::conclude(tx, &self.project);
        let wish = tx.state().setup(&self.project).and_then(|setup| setup.wanted_by);
        if wish.is_none() || wish != self.wanted_by {
            return Ok(Success::done(Reply::Done));
        }
        let mut refusal = self.refusal.as_deref().map(truncate_text);
        if let Some(PullLaunch { person, launch }) = &self.launch {
            let allowed = role::check(tx.state(), person, &Command::Launch(launch.clone()));
            match allowed.and_then(|()| tx.all_or_nothing(|tx| launch.apply_for(tx, person))) {
                Ok(_) => return Ok(Success::done(Reply::Done)),
                // The code, because nodes of different releases may word the message differently.
                Err(rejected) => refusal = Some(format!("its launch was refused ({})", rejected.code)),
            }
        }
        setup::change(tx, &self.project, |setup| setup.wanted_by = None);
        let lack = refusal.map(|why| format!("no setup could start: {why}"));
        setup::release_all(tx, &self.project, lack.as_deref());
        Ok(Success::done(Reply::Done))
    }
}
