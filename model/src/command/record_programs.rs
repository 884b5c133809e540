//! The replicated command `RecordPrograms`, which records the programs that are installed on a host. Here a *program* is a coding
//! agent, such as Claude Code. A connected host sends this command when a program was installed or removed.

use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::id::{HostId, NAME_BYTES_MAX};
use crate::identity::Actor;
use crate::migration::OldRule;
use crate::session::PROGRAM_FEATURE_PREFIX;
use crate::session::start::ENVIRONMENT_FEATURE_PREFIX;

/// The most programs that are recorded for one host. Further ones are ignored.
const PROGRAMS_MAX: usize = 128;
/// The same for environments.
const ENVIRONMENTS_MAX: usize = 64;

/// Replaces all of the host's `program:` features, such as `program:claude`, with those in `features`, and keeps the host's other
/// features. It replaces the `environment:` features too.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordPrograms {
    pub host: HostId,
    pub features: Vec<String>,
}

impl CommandHandler for RecordPrograms {
    const NAME: &'static str = "note_programs";
    // `is_allowed_for` decides who can send this command.
    const ALLOWED_SENDERS: Senders = Senders::Custom;

    fn is_allowed_for(&self, actor: &Actor) -> bool {
        *actor == Actor::Host(self.host)
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        if let Some(mut host) = tx.state().host(self.host).cloned() {
            let mut replace = |prefix: &str, max: usize| {
                let reported = self
                    .features
                    .iter()
                    .filter(|feature| feature.starts_with(prefix) && feature.len() <= NAME_BYTES_MAX);
                host.features.retain(|feature| !feature.starts_with(prefix));
                host.features.extend(reported.take(max).cloned());
            };
            replace(PROGRAM_FEATURE_PREFIX, PROGRAMS_MAX);
            if !tx.state().has_old_rule(OldRule::NoEnvironments) {
                replace(ENVIRONMENT_FEATURE_PREFIX, ENVIRONMENTS_MAX);
            }
            if !tx.state().has_old_rule(OldRule::EveryTaskIsBusy) {
                replace("finished-tasks:", 1);
            }
            tx.put_host(host);
        }
        Ok(Success::done(Reply::Done))
    }
}
