//! An agent program was installed on a host, or removed, while the host was connected.

use crate::command::{Body, CommandResult, REVISED_SINCE, Success, Who};
use crate::id::{HostId, NAME_BYTES_MAX};
use crate::identity::Actor;
use crate::reply::Reply;
use crate::session::PROGRAM_FEATURE;
use crate::tx::Tx;

const PROGRAMS_MAX: usize = 128;

/// Replaces those features of a host that name programs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NotePrograms {
    pub host: HostId,
    pub features: Vec<String>,
}

impl Body for NotePrograms {
    const NAME: &'static str = "note_programs";
    const WHO: Who = Who::ByContent;
    const SINCE: u32 = REVISED_SINCE;

    fn may(&self, actor: &Actor) -> bool {
        *actor == Actor::Host(self.host)
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        if let Some(mut host) = tx.state().host(self.host).cloned() {
            let is_program = |feature: &String| feature.starts_with(PROGRAM_FEATURE);
            let told =
                self.features.iter().filter(|feature| is_program(feature) && feature.len() <= NAME_BYTES_MAX);
            host.features.retain(|feature| !is_program(feature));
            host.features.extend(told.take(PROGRAMS_MAX).cloned());
            tx.put_host(host);
        }
        Ok(Success::done(Reply::Done))
    }
}
