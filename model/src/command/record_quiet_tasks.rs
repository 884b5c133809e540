//! The replicated command `RecordQuietTasks`, with which a host makes room for further tasks.

use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::host::HostRecord;
use crate::id::{HostId, RunnerId};
use crate::identity::Actor;
use crate::{Need, State};

/// Replaces [`HostRecord::quiet_tasks`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordQuietTasks {
    pub host: HostId,
    pub runners: Vec<RunnerId>,
}

impl RecordQuietTasks {
    /// The host's new row, or `None` if the report changes nothing. Only the host's own tasks count.
    #[must_use]
    pub fn changed_host(&self, state: &State) -> Option<HostRecord> {
        let runners = self.runners.iter().filter_map(|id| state.runner(*id));
        let tasks = runners
            .filter(|runner| runner.occupied_host() == Some(self.host) && Need::of(runner).is_busy_task);
        let mut quiet_tasks = Vec::from_iter(tasks.map(|runner| runner.id));
        quiet_tasks.sort();
        quiet_tasks.dedup();
        let host = state.host(self.host).filter(|host| host.quiet_tasks != quiet_tasks)?;
        Some(HostRecord { quiet_tasks, ..host.clone() })
    }
}

impl CommandHandler for RecordQuietTasks {
    const NAME: &'static str = "record_quiet_tasks";
    const ALLOWED_SENDERS: Senders = Senders::Custom;

    fn is_allowed_for(&self, actor: &Actor) -> bool {
        *actor == Actor::Host(self.host)
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        if let Some(host) = self.changed_host(tx.state()) {
            tx.put_host(host);
        }
        Ok(Success::done(Reply::Done))
    }
}
