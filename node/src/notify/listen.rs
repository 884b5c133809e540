//! The Raft leader's loop that receives *answers* to notifications: people's button presses and replies. Answers come from
//! Telegram and from the push notification service ntfy.
//!
//! The loop keeps one connection for each ntfy channel, and one for each Telegram bot. Several channels can share a bot.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use reqwest::Client;
use stratavore_model::command::RecordListenerProgress;
use stratavore_model::inbox::channel::{ChannelRecord, Service};
use stratavore_model::state::canonical;
use stratavore_model::{Command, State};
use tokio::task::{AbortHandle, JoinSet};
use tokio_util::sync::CancellationToken;

use super::Notifier;
use super::http::ServiceError;
use super::outbox::backoff;
use super::service::{ntfy, telegram};
use crate::term::Term;

/// How often the loop checks for added and removed channels.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A connection that lasted this long does not count as a failure when it breaks, since proxies close long-lived connections.
const HEALTHY_AFTER: Duration = Duration::from_secs(30);
/// The delay before reconnecting is 2^failures seconds, so this limit caps the delay at 32 s. The cap is low because a person
/// might be waiting for a button press to take effect.
const FAILURES_COUNTED_MAX: u32 = 5;

/// The context that each connection's task needs to act on answers. `term` gives access to Raft during this node's current term
/// as leader.
#[derive(Clone)]
pub(super) struct Listener {
    pub(super) notifier: Notifier,
    pub(super) term: Term,
}

/// Finds the channels whose notifications have buttons, and groups their ids by the connection that they need. Each group's map
/// key is a hash that changes whenever a channel of the group is added, replaced or removed.
fn channels_by_connection(state: &State) -> BTreeMap<[u8; 32], Vec<String>> {
    let mut groups: BTreeMap<_, Vec<&ChannelRecord>> = BTreeMap::new();
    for channel in state.channels().filter(|channel| channel.takes_answers()) {
        let destination = &channel.destination;
        // The key in `groups` identifies the connection: a Telegram bot by its URL and token, or an ntfy channel by its id.
        match destination.service {
            // Telegram allows only one reader per bot, so channels with the same bot share a connection.
            Service::Telegram => groups
                .entry((destination.secret_url.reveal(), destination.secret_token.reveal()))
                .or_default()
                .push(channel),
            Service::Ntfy => groups.entry((channel.id.as_bytes(), &[][..])).or_default().push(channel),
            Service::Webhook | Service::Slack | Service::Email => {}
        }
    }
    let hash_and_ids = |channels: Vec<&ChannelRecord>| {
        // `secret_key` signs a channel's buttons. Replacing a channel gives it a new `secret_key`, and so changes the hash.
        let secret_keys: Vec<_> = channels.iter().map(|channel| &channel.secret_key).collect();
        (canonical::hash(&secret_keys), channels.iter().map(|channel| channel.id.clone()).collect())
    };
    groups.into_values().map(hash_and_ids).collect()
}

/// Receives answers until `stop` is cancelled, which happens when this node's leadership ends.
pub(crate) async fn run(term: Term, notifier: Notifier, stop: CancellationToken) {
    let listener = Listener { notifier, term };
    let (mut tasks, mut running) = (JoinSet::new(), BTreeMap::<_, AbortHandle>::new());
    let work = async {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            // Wait until this node's replicated state is up to date. Otherwise a button press from a channel that this node does
            // not know yet would be discarded as forged.
            if listener.term.raft.linearize().await.is_ok() {
                break;
            }
        }
        loop {
            let wanted = listener.term.raft.read(channels_by_connection);
            running.iter().filter(|(key, _)| !wanted.contains_key(*key)).for_each(|(_, task)| task.abort());
            running.retain(|key, task| wanted.contains_key(key) && !task.is_finished());
            for (key, ids) in wanted {
                running.entry(key).or_insert_with(|| tasks.spawn(Box::pin(listener.clone().listen(ids))));
            }
            while tasks.try_join_next().is_some() {}
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    stop.run_until_cancelled(Box::pin(work)).await;
}

impl Listener {
    /// The client for the next request to the server that `channels` share. It is enough that one of their owners may choose it.
    pub(super) async fn client(&self, channels: &[ChannelRecord]) -> Result<&Client, ServiceError> {
        let widest = self.term.raft.read(|state| {
            channels
                .iter()
                .map(|channel| (self.notifier.reach(state, channel), channel))
                .max_by_key(|(reach, _)| *reach)
        });
        let (reach, channel) = widest.ok_or_else(|| ServiceError::new("the channel was removed"))?;
        self.notifier.client(&channel.destination, reach).await
    }

    /// Keeps one connection open for the channels `ids`, and reconnects with back-off whenever it ends.
    async fn listen(self, ids: Vec<String>) {
        let mut failures_in_a_row = 0;
        loop {
            let read_channels = |state: &State| -> Vec<_> {
                ids.iter().filter_map(|id| state.channel(id).cloned()).collect()
            };
            let (channels, began) = (self.term.raft.read(read_channels), Instant::now());
            let result = match channels.first() {
                Some(channel) if channel.destination.service == Service::Ntfy => {
                    ntfy::listen(&self, channel).await
                }
                _ => telegram::listen(&self, &channels).await,
            };
            if began.elapsed() >= HEALTHY_AFTER {
                failures_in_a_row = 0;
            }
            // The first failure is not reported, because the next attempt will show whether the service is really down.
            if let Some(failure) = result.as_ref().err().filter(|_| failures_in_a_row > 0) {
                for id in &ids {
                    self.record_status(id, None, &failure.reason).await;
                }
            }
            let retry_after = result.err().map(|failure| failure.retry_after).unwrap_or_default();
            tokio::time::sleep(backoff(failures_in_a_row, retry_after)).await;
            failures_in_a_row = FAILURES_COUNTED_MAX.min(failures_in_a_row + 1);
        }
    }

    /// Records in the replicated state whether a channel's answers can be received, and which answer was handled last. Does
    /// nothing if neither has changed. `last_answer_id` is the service's id of an answer that has just been handled. `failure`
    /// says why receiving fails, and is empty if it works.
    ///
    /// A failed commit is ignored. At worst the answer is then received again, which does no harm.
    pub(super) async fn record_status(&self, channel: &str, last_answer_id: Option<String>, failure: &str) {
        let recorded_failure =
            self.term.raft.read(|state| state.channel(channel)?.progress.answers_failure.clone());
        if last_answer_id.is_some()
            || recorded_failure.map(|recorded| recorded.why).unwrap_or_default() != failure
        {
            let note =
                RecordListenerProgress { channel: channel.into(), last_answer_id, failure: failure.into() };
            Box::pin(self.term.propose(Command::RecordListenerProgress(note))).await.ok();
        }
    }
}
