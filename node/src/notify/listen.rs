//! The leader fetches answers from the services that have buttons: one connection for each bot and each reply topic.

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

const LOOK: Duration = Duration::from_secs(1);
/// A connection that has lasted this long was healthy; proxies cut such connections.
const SOUND: Duration = Duration::from_secs(30);
/// A person may be waiting for their press to count: at most 32 s between two attempts.
const FAILURES_COUNTED_MAX: u32 = 5;

#[derive(Clone)]
pub(super) struct Listener {
    pub(super) notifier: Notifier,
    pub(super) term: Term,
}

/// The ids of channels that share a connection, by a hash that changes when one of them does.
fn sources(state: &State) -> BTreeMap<[u8; 32], Vec<String>> {
    let mut shared: BTreeMap<_, Vec<&ChannelRecord>> = BTreeMap::new();
    let has_buttons =
        |row: &&ChannelRecord| row.preferences.buttons_ms != 0 && row.preferences.text == Disclosure::Full;
    for row in state.channels().filter(has_buttons) {
        let to = &row.destination;
        match to.service {
            // Telegram gives a bot's updates to one caller.
            Service::Telegram => {
                shared.entry((to.secret_url.reveal(), to.secret_token.reveal())).or_default().push(row)
            }
            Service::Ntfy => shared.entry((row.id.as_bytes(), &[][..])).or_default().push(row),
            Service::Webhook | Service::Slack | Service::Email => {}
        }
    }
    let source = |rows: Vec<&ChannelRecord>| {
        let keys: Vec<_> = rows.iter().map(|row| &row.secret_key).collect();
        (canonical::hash(&keys), rows.iter().map(|row| row.id.clone()).collect())
    };
    shared.into_values().map(source).collect()
}

/// The loop of one term.
pub(crate) async fn run(term: Term, notifier: Notifier, stop: CancellationToken) {
    let listener = Listener { notifier, term };
    let (mut tasks, mut running) = (JoinSet::new(), BTreeMap::<_, AbortHandle>::new());
    let work = async {
        loop {
            tokio::time::sleep(LOOK).await;
            // A press that is mistaken for a forgery is lost, so everything committed has to be applied here first.
            if listener.term.raft.linearize().await.is_ok() {
                break;
            }
        }
        loop {
            let wanted = listener.term.raft.read(sources);
            running.iter().filter(|(key, _)| !wanted.contains_key(*key)).for_each(|(_, task)| task.abort());
            running.retain(|key, task| wanted.contains_key(key) && !task.is_finished());
            for (key, ids) in wanted {
                running.entry(key).or_insert_with(|| tasks.spawn(Box::pin(listener.clone().listen(ids))));
            }
            while tasks.try_join_next().is_some() {}
            tokio::time::sleep(LOOK).await;
        }
    };
    stop.run_until_cancelled(Box::pin(work)).await;
}

impl Listener {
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
            if began.elapsed() >= SOUND {
                failures = 0;
            }
            // One broken connection is not worth reporting; the next attempt shows whether the service is down.
            if let Some(failed) = ended.as_ref().err().filter(|_| failures > 0) {
                for id in &ids {
                    self.note(id, None, &failed.why).await;
                }
            }
            let retry_after = ended.err().map(|failed| failed.retry_after).unwrap_or_default();
            tokio::time::sleep(backoff(failures, retry_after)).await;
            failures = FAILURES_COUNTED_MAX.min(failures + 1);
        }
    }

    /// Commits whatever has changed. A lost note does no harm: answers may be received twice.
    pub(super) async fn note(&self, channel: &str, heard: Option<String>, failure: &str) {
        let known = self.term.raft.read(|state| state.channel(channel)?.progress.answers_failure.clone());
        if heard.is_some() || known.map(|known| known.why).unwrap_or_default() != failure {
            let note = NoteListening { channel: channel.into(), heard, failure: failure.into() };
            Box::pin(self.term.propose(Command::NoteListening(note))).await.ok();
        }
    }
}
