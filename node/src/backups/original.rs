//! Looks for signs of life of the cluster whose backup was restored, and opens the gate when that cluster is gone.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use stratavore_certs::Credentials;
use stratavore_model::command::NodeNote;
use stratavore_model::{HostState, Millis, NodeId};
use stratavore_raft::Handle;
use tokio::time::timeout;

use crate::backups::heartbeat::{FRESH_MS, Heartbeat};
use crate::backups::name::timestamp;
use crate::convert::id;
use crate::gate::{Gate, Life, Original, Shut};
use crate::health::notes::NodeNotes;
use crate::peer::dial;

const PAUSE: Duration = Duration::from_secs(5);
const DIAL_TIMEOUT: Duration = Duration::from_secs(3);
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// What one look has found.
#[derive(Debug, Clone)]
enum Sign {
    Answer { node: NodeId, address: String },
    Heartbeat(Millis),
    UnreadableHeartbeat(String),
}

fn judge(original: &Original, sign: Option<Sign>, now: Millis) -> Life {
    let is_fresh = |at: Millis| now.since(at) < FRESH_MS;
    match sign {
        Some(Sign::Answer { node, address }) => Life::Alive(format!("its node {node} answers at {address}")),
        Some(Sign::Heartbeat(at)) if at.0 > original.restored_at_ms => match is_fresh(at) {
            true => Life::Alive(format!("it wrote its heartbeat at {}", timestamp(at.0))),
            false => Life::SeenEarlier,
        },
        _ if matches!(original.life, Life::Alive(_) | Life::SeenEarlier) => Life::SeenEarlier,
        Some(Sign::Heartbeat(at)) if is_fresh(at) => Life::Uncertain(format!(
            "its nodes cannot be reached from here, and it wrote its heartbeat at {}; without another one, the gate opens at {}",
            timestamp(at.0),
            timestamp(at.plus(FRESH_MS).0)
        )),
        Some(Sign::UnreadableHeartbeat(why)) => Life::Uncertain(format!(
            "its nodes cannot be reached from here, and its heartbeat cannot be read ({why})"
        )),
        Some(Sign::Heartbeat(_)) | None => Life::Silent,
    }
}

pub(crate) struct Probe {
    pub(crate) credentials: Arc<Credentials>,
    pub(crate) heartbeat: Option<Heartbeat>,
}

impl Probe {
    /// `own` is the restored node once it listens, perhaps at an address of the original.
    pub(crate) async fn look(&self, original: &Original, own: Option<NodeId>) -> Life {
        judge(original, Box::pin(self.find_sign(&original.addresses, own)).await, id::now())
    }

    async fn find_sign(&self, addresses: &[String], own: Option<NodeId>) -> Option<Sign> {
        let dials = addresses
            .iter()
            .map(|address| timeout(DIAL_TIMEOUT, dial::certified_node_at(&self.credentials, address)));
        let answers = join_all(dials).await;
        let mut are_all_down = true;
        for (address, answer) in addresses.iter().zip(answers) {
            match answer {
                Ok(Ok(node)) if Some(node) == own => {}
                Ok(Ok(node)) => return Some(Sign::Answer { node, address: address.clone() }),
                Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {}
                _ => are_all_down = false,
            }
        }
        // Where each machine says that no node listens, the way back need not wait for the last heartbeat to age.
        let heartbeat = self.heartbeat.as_ref().filter(|_| !are_all_down)?;
        match timeout(READ_TIMEOUT, heartbeat.read()).await {
            Ok(Ok(at)) => at.map(Sign::Heartbeat),
            Ok(Err(error)) => Some(Sign::UnreadableHeartbeat(error.to_string())),
            Err(_) => Some(Sign::UnreadableHeartbeat("there is no answer".into())),
        }
    }

    /// Looks once, if the gate waits for that.
    pub(crate) async fn update(&self, gate: &Gate, own: Option<NodeId>) -> io::Result<()> {
        let Err(Shut::Restored(original)) = gate.permit() else { return Ok(()) };
        match self.look(&original, own).await {
            Life::Silent => gate.open(),
            life => gate.record(life),
        }
    }

    /// Returns when the gate is open, or will never be.
    pub(crate) async fn watch(self, gate: Gate, raft: Handle, own: NodeId) {
        let Err(shut) = gate.permit() else { return };
        tracing::warn!("{}", shut.with_next_step());
        while matches!(gate.permit(), Err(Shut::Restored(_))) {
            tokio::time::sleep(PAUSE).await;
            let updated = self.update(&gate, Some(own)).await;
            if let Err(error) =
                updated.and_then(|()| if has_taken_over(&gate, &raft) { gate.open() } else { Ok(()) })
            {
                tracing::error!(%error, "the gate's file cannot be changed");
            }
        }
        if gate.permit().is_ok() {
            let mut notes = NodeNotes::new(own, raft);
            notes.add(
                NodeNote::Alert,
                "the restored cluster has opened its gate; never start a node of the original again".into(),
            );
            notes.flush().await;
        }
    }
}

/// Silence alone does not open the gate once the original has been seen, or a restart of it would. But a host that has come over
/// never goes back (rule P1).
fn has_taken_over(gate: &Gate, raft: &Handle) -> bool {
    let Err(Shut::Restored(Original { life: Life::SeenEarlier, restored_at_ms, .. })) = gate.permit() else {
        return false;
    };
    raft.read(|state| {
        state.hosts().any(|host| host.state == HostState::Ready && host.joined_at.0 < restored_at_ms)
    })
}

#[cfg(test)]
mod tests {
    use std::mem::discriminant;

    use super::*;

    #[test]
    fn p30_only_an_original_that_has_been_silent_since_the_restore_counts_as_gone() {
        use Life::{SeenEarlier, Silent};
        const RESTORE: u64 = 1_000_000;
        let alive = || Life::Alive(String::new());
        let uncertain = || Life::Uncertain(String::new());
        let heartbeat = |at| Some(Sign::Heartbeat(Millis(at)));
        let answer = || Some(Sign::Answer { node: NodeId(1), address: "a:1".into() });
        let unreadable = || Some(Sign::UnreadableHeartbeat("refused".into()));
        for (life, sign, later_ms, expected) in [
            (Silent, None, 0, Silent),
            (Silent, answer(), 0, alive()),
            (Silent, unreadable(), 0, uncertain()),
            (Silent, heartbeat(RESTORE - 1), 0, uncertain()),
            (uncertain(), heartbeat(RESTORE - 1), FRESH_MS, Silent),
            (uncertain(), heartbeat(RESTORE + 1), 2, alive()),
            (uncertain(), heartbeat(RESTORE + 1), 2 * FRESH_MS, SeenEarlier),
            (alive(), None, 0, SeenEarlier),
            (alive(), heartbeat(RESTORE - 1), 0, SeenEarlier),
            (alive(), unreadable(), 0, SeenEarlier),
            (SeenEarlier, None, 1000 * FRESH_MS, SeenEarlier),
            (SeenEarlier, answer(), 0, alive()),
        ] {
            let original = Original { addresses: Vec::new(), restored_at_ms: RESTORE, life };
            let judged = judge(&original, sign.clone(), Millis(RESTORE + later_ms));
            assert_eq!(discriminant(&judged), discriminant(&expected), "{original:?} {sign:?}: {judged:?}");
        }
    }
}
