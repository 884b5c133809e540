//! The leader's loop that receives people's button presses and replies from Telegram and ntfy. It keeps one connection for each Telegram
//! bot and for each ntfy reply topic. A channel is one person's destination for notifications; several channels may share a bot.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use stratavore_model::channel::{ChannelRecord, Disclosure, Service};
use stratavore_model::command::NoteListening;
use stratavore_model::{Command, State, canonical};
use tokio::task::{AbortHandle, JoinSet};
use tokio_util::sync::CancellationToken;

use super::Notifier;
use super::outbox::backoff;
use super::service::{ntfy, telegram};
use crate::leader::Term;

/// How often the loop checks for added and removed channels.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A connection that lasted this long counts as healthy even if it then broke, since proxies close long-lived connections.
const HEALTHY_AFTER: Duration = Duration::from_secs(30);
/// Limits the back-off between two connection attempts to 32 s, since a person may be waiting for a button press to take effect.
const FAILURES_COUNTED_MAX: u32 = 5;

/// What the task of each connection needs to act on answers. `term` is this node's current term as leader.
#[derive(Clone)]
pub(super) struct Listener {
    pub(super) notifier: Notifier,
    pub(super) term: Term,
}

/// Groups the ids of the channels that have buttons by the connection that they need. The key is a hash that changes whenever a channel
/// of the group is added, replaced or removed.
fn channels_by_connection(state: &State) -> BTreeMap<[u8; 32], Vec<String>> {
    let mut groups: BTreeMap<_, Vec<&ChannelRecord>> = BTreeMap::new();
    // `buttons_ms` is how long buttons work; 0 turns them off. Only messages that disclose the full text have buttons.
    let has_buttons =
        |row: &&ChannelRecord| row.preferences.buttons_ms != 0 && row.preferences.text == Disclosure::Full;
    for row in state.channels().filter(has_buttons) {
        let to = &row.destination;
        match to.service {
            // Telegram allows only one reader per bot, so channels with the same bot share a connection.
            Service::Telegram => {
                groups.entry((to.secret_url.reveal(), to.secret_token.reveal())).or_default().push(row)
            }
            Service::Ntfy => groups.entry((row.id.as_bytes(), &[][..])).or_default().push(row),
            Service::Webhook | Service::Slack | Service::Email => {}
        }
    }
    let hash_and_ids = |rows: Vec<&ChannelRecord>| {
        // `secret_key` signs a channel's buttons. Here it stands for one version of the channel.
        let keys: Vec<_> = rows.iter().map(|row| &row.secret_key).collect();
        (canonical::hash(&keys), rows.iter().map(|row| row.id.clone()).collect())
    };
    groups.into_values().map(hash_and_ids).collect()
}

/// Receives button presses and replies, together called answers, until `stop` is cancelled at the end of this node's leadership.
pub(crate) async fn run(term: Term, notifier: Notifier, stop: CancellationToken) {
    let listener = Listener { notifier, term };
    let (mut tasks, mut running) = (JoinSet::new(), BTreeMap::<_, AbortHandle>::new());
    let work = async {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            // Wait until the state is up to date. A button of a channel that this node does not know yet would look forged, and its press
            // would be lost.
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
    /// Keeps one connection open for the channels `ids`, and reconnects with back-off whenever it ends.
    async fn listen(self, ids: Vec<String>) {
        let mut failures = 0;
        loop {
            let rows = |state: &State| -> Vec<_> {
                ids.iter().filter_map(|id| state.channel(id).cloned()).collect()
            };
            let (channels, began) = (self.term.raft.read(rows), Instant::now());
            let ended = match channels.first() {
                Some(channel) if channel.destination.service == Service::Ntfy => {
                    ntfy::listen(&self, channel).await
                }
                _ => telegram::listen(&self, &channels).await,
            };
            if began.elapsed() >= HEALTHY_AFTER {
                failures = 0;
            }
            // One broken connection is not worth reporting; the next attempt shows whether the service is down.
            if let Some(failed) = ended.as_ref().err().filter(|_| failures > 0) {
                for id in &ids {
                    self.record_status(id, None, &failed.why).await;
                }
            }
            let retry_after = ended.err().map(|failed| failed.retry_after).unwrap_or_default();
            tokio::time::sleep(backoff(failures, retry_after)).await;
            failures = FAILURES_COUNTED_MAX.min(failures + 1);
        }
    }

    /// Commits a channel's receiving status, if there is a new `last_message_id` or if `failure` has changed. `failure` says why
    /// receiving fails, and is empty if it works. Errors are ignored, since receiving an answer twice does no harm.
    pub(super) async fn record_status(&self, channel: &str, last_message_id: Option<String>, failure: &str) {
        let recorded = self.term.raft.read(|state| state.channel(channel)?.progress.answers_failure.clone());
        if last_message_id.is_some() || recorded.map(|failed| failed.why).unwrap_or_default() != failure {
            let note = NoteListening {
                channel: channel.into(),
                last_answer_id: last_message_id,
                failure: failure.into(),
            };
            Box::pin(self.term.propose(Command::NoteListening(note))).await.ok();
        }
    }
}
