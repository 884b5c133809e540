//! Sends a request of the session store to one node, or to all voters until a majority has answered. Only nodes that are caught
//! up count towards a majority: a new or emptied node must first fetch all acknowledged data (rule S4 in docs/protocol.md).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout, timeout_at};

use crate::node::{Node, lock, task_failed};
use crate::wire::{Reply, Request, decode, encode};
use crate::{Error, Result};

/// The most calls in flight to one node. It limits the memory that an unresponsive node ties up.
const CALLS_MAX: usize = 32;

pub(crate) fn is_majority(set: &[u64], counts: impl Fn(&u64) -> bool) -> bool {
    set.iter().filter(|node| counts(node)).count() > set.len() / 2
}

impl Node {
    /// Sends a request to `peer`. Once sent, the request continues even if its future is dropped, so that the slowest node gets
    /// its copy too.
    pub(crate) fn ask(self: &Arc<Self>, peer: u64, request: Request) -> BoxFuture<'static, Result<Reply>> {
        let node = self.clone();
        let calls =
            lock(&self.calls).entry(peer).or_insert_with(|| Arc::new(Semaphore::new(CALLS_MAX))).clone();
        let silent = move |_| Error::Unavailable(format!("node {peer} did not answer in time"));
        async move {
            let deadline = Instant::now() + node.pace.call;
            let permit = timeout_at(deadline, calls.acquire_owned()).await.map_err(silent)?;
            let call = tokio::spawn(async move {
                let _permit = permit;
                timeout_at(deadline, node.send(peer, request)).await.map_err(silent)?
            });
            call.await.map_err(task_failed)??.checked(peer)
        }
        .boxed()
    }

    async fn send(self: &Arc<Self>, peer: u64, request: Request) -> Result<Reply> {
        if self.cluster.is_unused() {
            return Err(Error::Unavailable("this node has not yet learnt that the store is in use".into()));
        }
        if peer == self.cluster.me() {
            return Ok(self.answer(request).await.unwrap_or_else(Reply::refusal));
        }
        let answer = self.cluster.call(peer, encode(&request)).await;
        decode(&answer.map_err(|why| Error::Unavailable(format!("node {peer} cannot be reached: {why}")))?)
    }

    /// Like `ask`, but fails if the peer is not caught up. Use it for replies that count towards a majority.
    pub(crate) async fn ask_caught_up(self: &Arc<Self>, peer: u64, request: Request) -> Result<Reply> {
        let reply = self.ask(peer, request).await?;
        if reply.whole {
            return Ok(reply);
        }
        let cause = reply.archive_error.map(|why| format!(": {why}")).unwrap_or_default();
        Err(Error::Unavailable(format!("node {peer} is new or lost its files, and has not caught up{cause}")))
    }

    /// Repeats `attempt` while it fails with [`Error::Unavailable`], for at most `pace.max_wait`.
    pub(crate) async fn with_retries<T, F>(&self, attempt: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let (deadline, mut pause) = (Instant::now() + self.pace.max_wait, 0.02);
        loop {
            match Box::pin(attempt()).await {
                Err(Error::Unavailable(_)) if Instant::now() < deadline => {}
                other => return other,
            }
            self.rest(pause).await;
            pause = f64::min(pause * 2.0, 0.25);
        }
    }

    /// Runs `each` for all voters, and ends as soon as it has succeeded for a majority or no longer can.
    pub(crate) async fn majority<T, F>(&self, each: impl Fn(u64) -> F) -> Result<BTreeMap<u64, T>>
    where
        F: Future<Output = Result<T>>,
    {
        let (began, each) = (Instant::now(), &each);
        let (mut asked, mut running) = (BTreeSet::new(), FuturesUnordered::new());
        let (mut answers, mut errors) = (BTreeMap::new(), BTreeMap::new());
        loop {
            // Read again each time: a majority of former voters guarantees nothing.
            let sets = self.cluster.voters();
            if sets.iter().all(Vec::is_empty) {
                return Err(Error::Unavailable("this node does not know the voters yet; try again".into()));
            }
            if sets.iter().all(|set| is_majority(set, |node| answers.contains_key(node))) {
                return Ok(answers);
            }
            let has_failed = sets.iter().any(|set| !is_majority(set, |node| !errors.contains_key(node)));
            if has_failed || began.elapsed() > self.pace.max_wait + self.pace.call {
                return Err(choose_error(errors));
            }
            for node in sets.concat() {
                if asked.insert(node) {
                    running.push(async move { (node, self.with_retries(|| each(node)).await) });
                }
            }
            match timeout(self.pace.round, running.next()).await {
                Ok(Some((_, Err(Error::Deleted)))) => return Err(Error::Deleted),
                Ok(Some((node, Err(error)))) => drop(errors.insert(node, error)),
                Ok(Some((node, Ok(answer)))) => drop(answers.insert(node, answer)),
                Ok(None) | Err(_) => {}
            }
        }
    }
}

/// Chooses the error to report. A node's explicit refusal is more informative than an unreachable node.
fn choose_error(errors: BTreeMap<u64, Error>) -> Error {
    if let Some(refusal) = errors.values().find(|error| !matches!(error, Error::Unavailable(_))) {
        return refusal.clone();
    }
    let causes: String = errors.values().map(|error| format!(" ({error})")).collect();
    Error::Unavailable(format!("the store has no majority{causes}; bring back what is missing and try again"))
}
