//! Makes sure that the removal of a voter takes no data away, or says that it might (rule S4 in docs/internals/protocol.md).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;

use crate::majority::is_majority;
use crate::node::Node;
use crate::wire::{Request, Verb};
use crate::{Error, Key, Result};

/// What the removal of a node means for the store. `silent` are the voters that do not answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Removal {
    /// A majority of the remaining voters has every acknowledged byte.
    Lossless,
    /// The node must stay. Too few voters that have caught up answer, so the silent ones might have the only copy of some bytes.
    AtRisk { silent: Vec<u64> },
    /// A majority of the remaining voters has everything that an answering voter has.
    LossAccepted { silent: Vec<u64> },
}

impl Node {
    pub(crate) async fn prepare_removal(
        self: &Arc<Self>,
        leaving: u64,
        accepts_loss: bool,
    ) -> Result<Removal> {
        let voter_sets = self.cluster.voters();
        let voters = BTreeSet::from_iter(voter_sets.concat());
        let staying: Vec<u64> = voters.iter().copied().filter(|voter| *voter != leaving).collect();
        // No majority depends on a node without a vote, and the last voter cannot be removed.
        if self.is_unused() || !voters.contains(&leaving) || staying.is_empty() {
            return Ok(Removal::Lossless);
        }
        let Some(answering) = self.answering_unless_majority(&voter_sets).await else {
            self.replicate_to_majority_of(&staying, Vec::new()).await?;
            return self.hand_over_last_writes(&staying).await.map(|()| Removal::Lossless);
        };
        let silent: Vec<u64> = voters.into_iter().filter(|voter| !answering.contains(voter)).collect();
        if silent.is_empty() {
            // The voters catch up from each other by themselves.
            return Err(still_copying(&[]));
        }
        if !accepts_loss {
            return Ok(Removal::AtRisk { silent });
        }
        // The removal can take the vote of a second node, and that might be the only one with the data.
        self.replicate_to_majority_of(&staying, answering).await?;
        Ok(Removal::LossAccepted { silent })
    }

    /// The removal is committed a moment later, and might leave a voter alone that missed a write of that moment. So a majority of the
    /// staying voters pauses, which stops all writes, and the last ones are fetched from them.
    async fn hand_over_last_writes(self: &Arc<Self>, staying: &[u64]) -> Result<()> {
        let paused = self.ask_majority_of(staying, Request { pauses: true, ..ping() }).await?;
        self.replicate_to_majority_of(staying, paused).await
    }

    /// Acknowledges no write until the voters change. The time limit is for a removal that never comes.
    pub(crate) fn pause(&self) {
        *self.pause.lock() = Some((self.cluster.voters(), self.machine.now() + self.pace.max_wait * 3));
    }

    /// Call this after a write and before its acknowledgement.
    pub(crate) fn check_not_paused(&self) -> Result<()> {
        match &*self.pause.lock() {
            Some((voters, until)) if self.machine.now() < *until && *voters == self.cluster.voters() => {
                Err(Error::Unavailable("a node is being removed".into()))
            }
            _ => Ok(()),
        }
    }

    /// The voters that answer, or `None` as soon as those of them that have caught up are a majority.
    async fn answering_unless_majority(self: &Arc<Self>, voter_sets: &[Vec<u64>]) -> Option<Vec<u64>> {
        let request = &ping();
        let ask =
            |voter| async move { (voter, self.with_retries(|| self.ask(voter, request.clone())).await) };
        let mut asked: FuturesUnordered<_> =
            BTreeSet::from_iter(voter_sets.concat()).into_iter().map(ask).collect();
        // Short enough for the command line, which gives one node four seconds.
        let (deadline, mut is_caught_up) = (self.machine.now() + self.pace.max_wait / 3, BTreeMap::new());
        while let Some(Some((voter, reply))) = self.machine.timeout_at(deadline, asked.next()).await {
            is_caught_up.extend(reply.map(|reply| (voter, reply.is_caught_up)));
            if voter_sets.iter().all(|set| is_majority(set, |voter| is_caught_up.get(voter) == Some(&true))) {
                return None;
            }
        }
        Some(is_caught_up.into_keys().collect())
    }

    /// Returns once a majority of `staying` has all that `sources` have or, without sources, all acknowledged data.
    pub(crate) async fn replicate_to_majority_of(
        self: &Arc<Self>,
        staying: &[u64],
        sources: Vec<u64>,
    ) -> Result<()> {
        let request = Request { sources, ..Request::new(Verb::CatchUp, &Key::default()) };
        self.ask_majority_of(staying, request).await.map(drop)
    }

    /// Returns the nodes that have carried out the request, as soon as they are a majority of `staying`.
    async fn ask_majority_of(self: &Arc<Self>, staying: &[u64], request: Request) -> Result<Vec<u64>> {
        let request = &request;
        let ask = |peer| async move { (peer, self.ask(peer, request.clone()).await) };
        let mut asked: FuturesUnordered<_> = staying.iter().copied().map(ask).collect();
        let (mut done, mut errors) = (BTreeSet::new(), Vec::new());
        while let Some((peer, reply)) = asked.next().await {
            match reply {
                Ok(_) => drop(done.insert(peer)),
                Err(error) => errors.push(error),
            }
            if is_majority(staying, |peer| done.contains(peer)) {
                return Ok(done.into_iter().collect());
            }
        }
        Err(still_copying(&errors))
    }
}

/// A request that costs nothing and that every release answers. No scope sorts after this one.
fn ping() -> Request {
    Request::new(Verb::Scopes, &Key::of_scope("~"))
}

fn still_copying(errors: &[Error]) -> Error {
    let causes: String = errors.iter().map(|error| format!(" ({error})")).collect();
    Error::Unavailable(format!(
        "the remaining nodes do not have all sessions yet{causes}; they go on copying them, so try again"
    ))
}
