//! The replicated command `RecordPrograms`, which records the programs that are installed on a host. Here a *program* is a coding
//! agent, such as Claude Code. A connected host sends this command when a program was installed or removed.

use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6};
use crate::id::{HostId, NAME_BYTES_MAX};
use crate::identity::Actor;
use crate::session::PROGRAM_FEATURE_PREFIX;

/// The most programs that are recorded for one host. Further ones are ignored.
const PROGRAMS_MAX: usize = 128;

/// Replaces all of the host's `program:` features, such as `program:claude`, with those in `features`, and keeps the host's other
/// features.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordPrograms {
    pub host: HostId,
    pub features: Vec<String>,
}

impl CommandHandler for RecordPrograms {
    const NAME: &'static str = "note_programs";
    // `is_allowed_for` decides who can send this command.
    const ALLOWED_SENDERS: Senders = Senders::Custom;
    // This command is refused until the cluster version is at least 6.
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;

    fn is_allowed_for(&self, actor: &Actor) -> bool {
        *actor == Actor::Host(self.host)
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        if let Some(mut host) = tx.state().host(self.host).cloned() {
            let is_program = |feature: &String| feature.starts_with(PROGRAM_FEATURE_PREFIX);
            let reported =
                self.features.iter().filter(|feature| is_program(feature) && feature.len() <= NAME_BYTES_MAX);
            host.features.retain(|feature| !is_program(feature));
            host.features.extend(reported.take(PROGRAMS_MAX).cloned());
            tx.put_host(host);
        }
        Ok(Success::done(Reply::Done))
    }
}
