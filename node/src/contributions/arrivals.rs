//! Publishes work again that a merge has not delivered: it came too late, or was merged into an already merged branch.

use std::collections::BTreeMap;
use std::time::Duration;

use stratavore_contributions::Contribution;
use stratavore_contributions::loops::{ArrivalLoop, Cluster, Project};
use stratavore_model::Command;
use tokio::time::Instant;

use super::Shell;
use super::facts::session_of;
use crate::sessions::merged::republication;

/// A session can refuse for long, for example while its plan waits, and each attempt is an entry in the log.
const REFUSAL_PAUSE: Duration = Duration::from_mins(5);

impl Shell<'_> {
    pub(super) async fn follow_arrivals(&self) -> Option<()> {
        let (cluster, term) = (self.cluster, &self.cluster.term);
        let mut worker = ArrivalLoop::default();
        let mut applied = term.raft.subscribe_to_applied_index();
        let mut refused = BTreeMap::<String, Instant>::new();
        let began = |pull: &Contribution| {
            let created_at =
                term.raft.read(|state| Some(session_of(state, &cluster.project, pull)?.created_at))?;
            Some((created_at.0 / 1000).cast_signed())
        };
        loop {
            let (forge, setting) = self.next(&mut applied).await?;
            Box::pin(worker.round(&Project { cluster, forge: &*forge, setting }, began)).await;
            refused.retain(|_, at| at.elapsed() < REFUSAL_PAUSE);
            for pull in cluster.contributions() {
                if !refused.contains_key(&pull.id)
                    && let Some(publish) = term.raft.read(|state| republication(state, &pull))
                    && let Ok(answer) = Box::pin(term.propose(Command::PublishSession(publish))).await
                    && let Err(refusal) = answer.reply.into_result()
                {
                    tracing::warn!(
                        pull = pull.id,
                        why = refusal.message,
                        "stranded work cannot be published again yet"
                    );
                    refused.insert(pull.id.clone(), Instant::now());
                }
            }
        }
    }
}
