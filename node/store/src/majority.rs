//! Sends a request of the session store to one node, or to all Raft voters until a majority has answered.
//!
//! Only nodes that are *caught up* count towards a majority. A node that is new or has lost its files is caught up once it has
//! fetched all data that was acknowledged to writers (rule S4 in docs/internals/protocol.md).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use backon::BackoffBuilder;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::sync::Semaphore;

use crate::node::Node;
use crate::wire::{Reply, Request, decode, encode};
use crate::{Error, Result};

/// The maximum number of calls in flight to one node. It limits the memory taken by calls that wait for an unresponsive node.
const CALLS_MAX: usize = 32;

/// Whether `predicate` holds for more than half of `voters`.
pub(crate) fn is_majority(voters: &[u64], predicate: impl Fn(&u64) -> bool) -> bool {
    voters.iter().filter(|node| predicate(node)).count() > voters.len() / 2
}

impl Node {
    /// Sends a request to `peer`, which can be this node. Once sent, the request continues even if the returned future is
    /// dropped. A slow node therefore still receives a write after the caller has its majority and has stopped waiting.
    pub(crate) fn ask(self: &Arc<Self>, peer: u64, request: Request) -> BoxFuture<'static, Result<Reply>> {
        let node = self.clone();
        let call_limit = self
            .call_limits
            .lock()
            .entry(peer)
            .or_insert_with(|| Arc::new(Semaphore::new(CALLS_MAX)))
            .clone();
        let timeout_error = move || Error::Unavailable(format!("node {peer} did not answer in time"));
        async move {
            let machine = node.machine.clone();
            let deadline = machine.now() + node.pace.call_timeout;
            let permit =
                machine.timeout_at(deadline, call_limit.acquire_owned()).await.ok_or_else(timeout_error)?;
            let call = async move {
                let _permit = permit;
                node.machine
                    .timeout_at(deadline, node.send_now(peer, request))
                    .await
                    .ok_or_else(timeout_error)?
            };
            machine.run_detached(call.boxed()).await?.into_result(peer)
        }
        .boxed()
    }

    async fn send_now(self: &Arc<Self>, peer: u64, request: Request) -> Result<Reply> {
        // The replicated state records whether anything was ever stored. Until it says so, the store is dormant and sends no
        // requests.
        if self.cluster.is_unused() {
            return Err(Error::Unavailable("this node has not yet learnt that the store is in use".into()));
        }
        if peer == self.cluster.own_node_id() {
            return Ok(self.handle_request(request).await.unwrap_or_else(Reply::from_error));
        }
        let response = self.cluster.call(peer, encode(&request)).await;
        decode(
            &response
                .map_err(|reason| Error::Unavailable(format!("node {peer} cannot be reached: {reason}")))?,
        )
    }

    /// Like `ask`, but fails if the peer is not caught up. Use it for replies that count towards a majority.
    pub(crate) async fn ask_caught_up(self: &Arc<Self>, peer: u64, request: Request) -> Result<Reply> {
        let reply = self.ask(peer, request).await?;
        if reply.is_caught_up {
            return Ok(reply);
        }
        // The peer also reports any problem that it has with the archive. That problem might be why it has not caught up.
        let cause = reply.archive_error.map(|reason| format!(": {reason}")).unwrap_or_default();
        Err(Error::Unavailable(format!("node {peer} is new or lost its files, and has not caught up{cause}")))
    }

    /// Repeats `attempt` while it fails with [`Error::Unavailable`], for at most `self.pace.max_wait`. (`pace` holds the store's
    /// timing settings.)
    pub(crate) async fn with_retries<T, F>(&self, attempt: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let deadline = self.machine.now() + self.pace.max_wait;
        let mut pauses = self.backoff(0.02, 0.25).build();
        loop {
            match Box::pin(attempt()).await {
                Err(Error::Unavailable(_)) if self.machine.now() < deadline => {}
                other => return other,
            }
            self.back_off(&mut pauses).await;
        }
    }

    /// Runs `operation` for all voters at once. Returns the results by node id as soon as a majority has succeeded, and fails as
    /// soon as that has become impossible.
    pub(crate) async fn run_until_majority<T, F>(
        &self,
        operation: impl Fn(u64) -> F,
    ) -> Result<BTreeMap<u64, T>>
    where
        F: Future<Output = Result<T>>,
    {
        let (began, operation) = (self.machine.now(), &operation);
        let (mut asked, mut running) = (BTreeSet::new(), FuturesUnordered::new());
        let (mut answers, mut errors) = (BTreeMap::new(), BTreeMap::new());
        let mut asked_sets = self.cluster.voters();
        loop {
            // The voters are read in every iteration, because they can change and a majority of former voters guarantees nothing.
            // During a membership change there are two sets of voters, the old and the new, and each set needs a majority.
            let voter_sets = self.cluster.voters();
            // A voter may have given its answer before it fetched the data of those that have left, so all are asked again.
            if voter_sets != asked_sets {
                asked_sets.clone_from(&voter_sets);
                (asked, running, answers, errors) = Default::default();
            }
            if voter_sets.iter().all(Vec::is_empty) {
                return Err(Error::Unavailable("this node does not know the voters yet; try again".into()));
            }
            if voter_sets.iter().all(|set| is_majority(set, |node| answers.contains_key(node))) {
                return Ok(answers);
            }
            let is_majority_impossible =
                voter_sets.iter().any(|set| !is_majority(set, |node| !errors.contains_key(node)));
            if is_majority_impossible
                || self.machine.elapsed(began) > self.pace.max_wait + self.pace.call_timeout
            {
                return Err(choose_error(errors));
            }
            for node in voter_sets.concat() {
                if asked.insert(node) {
                    running.push(async move { (node, self.with_retries(|| operation(node)).await) });
                }
            }
            match self.machine.timeout(self.pace.round_interval, running.next()).await {
                // The requested data was deleted. A deletion is final, so one node's word is enough.
                Some(Some((_, Err(Error::Deleted)))) => return Err(Error::Deleted),
                Some(Some((node, Err(error)))) => drop(errors.insert(node, error)),
                Some(Some((node, Ok(answer)))) => drop(answers.insert(node, answer)),
                Some(None) | None => {}
            }
        }
    }
}

/// Chooses the error to report. Any other error is preferred to `Unavailable`, which says the least about the cause.
fn choose_error(errors: BTreeMap<u64, Error>) -> Error {
    if let Some(specific_error) = errors.values().find(|error| !matches!(error, Error::Unavailable(_))) {
        return specific_error.clone();
    }
    let causes: String = errors.values().map(|error| format!(" ({error})")).collect();
    Error::Unavailable(format!("the store has no majority{causes}; make those nodes available and try again"))
}
