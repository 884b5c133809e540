//! Fetches the messages that wait for this host's sessions in the cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use stratavore_adapter::mail::{Handed, INTERRUPT_SUFFIX, Message};
use stratavore_adapter::{ChatCommand, Kind};
use stratavore_journal::{names, remote};
use stratavore_proto::v1::host_call::Call;
use stratavore_proto::v1::{MailCall, MailMessage, Words};
use tokio::sync::{Notify, oneshot};
use tracing::{debug, warn};

use super::core::{Collected, Event};
use super::journal::{Journal, redact_record};
use super::session_run::SessionRun;
use super::{Error, GatewayClient, Sessions};

/// The shortest time between two calls, since a node that lags can announce a message that is gone.
const CALL_INTERVAL: Duration = Duration::from_millis(20);
const RETRY_DELAY: Duration = Duration::from_millis(500);
const LOST_TEXT: &str =
    "[Stratavore] A message was sent to you, but its text was lost on the way. Say so, and ask for it again.";

/// The runs that wait for a message, by session.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    waiting: Mutex<BTreeMap<String, oneshot::Sender<()>>>,
    added: Notify,
}

impl Waiters {
    /// Returns when a message might wait for the session.
    pub(super) async fn wait(&self, session: &str) {
        let (sender, receiver) = oneshot::channel();
        self.waiting.lock().insert(session.into(), sender);
        self.added.notify_one();
        receiver.await.ok();
    }
}

/// Waits for all sessions with one call, because a host is allowed only a few at a time.
pub(super) async fn listen(sessions: Arc<Sessions>) {
    let (waiters, gateway, mut connection) =
        (&sessions.mail_waiters, sessions.gateway("", 0), sessions.node_connection.subscribe());
    loop {
        let words: Vec<_> = {
            let mut waiting = waiters.waiting.lock();
            waiting.retain(|_, sender| !sender.is_closed());
            waiting.keys().cloned().collect()
        };
        let has_waiters = !words.is_empty();
        let call = async {
            match Box::pin(gateway.call_once(Call::AwaitMail(Words { words }))).await {
                Ok(answer) => answer
                    .into_with_mail()
                    .iter()
                    .for_each(|session| drop(waiters.waiting.lock().remove(session))),
                Err(_) => tokio::time::sleep(RETRY_DELAY).await,
            }
        };
        tokio::select! {
            () = call, if has_waiters => {}
            () = waiters.added.notified() => {}
            _ = connection.changed() => {}
        }
        tokio::time::sleep(CALL_INTERVAL).await;
    }
}

/// Makes the call. Returns the messages that it gives, and the ids of all that wait.
pub(super) async fn call(
    gateway: &GatewayClient,
    call: MailCall,
) -> Result<(Vec<Message>, Vec<String>), Error> {
    let answer = match Box::pin(gateway.call_with_retry(Call::Mail(call))).await {
        // The session has gone on elsewhere, so nothing waits for this run.
        Err(Error::Failed(reason)) => {
            debug!(session = gateway.session, reason, "the cluster has no messages for this run");
            return Ok(Default::default());
        }
        answer => answer?.mail.unwrap_or_default(),
    };
    let mut messages = Vec::new();
    for message in answer.given {
        let (text, interrupts) = Box::pin(text_of(gateway, &message)).await?.unwrap_or_else(|| {
            warn!(session = gateway.session, message = message.id, "the text of a message is lost");
            (LOST_TEXT.into(), false)
        });
        let is_push = stratavore_journal::push::announced_in(&text).next().is_some();
        messages.push(Message { id: message.id, text, sender: message.sender, interrupts, is_push });
    }
    Ok((messages, answer.waiting))
}

/// Also returns whether the message interrupts. `None` if the store has lost a part, or the parts do not make a message.
async fn text_of(gateway: &GatewayClient, message: &MailMessage) -> Result<Option<(String, bool)>, Error> {
    let mut bytes = Vec::new();
    for part in &message.parts {
        bytes.extend(part.text.as_bytes());
        if !part.object.is_empty() {
            match remote::get(gateway, &names::object(&gateway.session, &part.object), 0, part.bytes).await {
                Err(Error::Store(_)) => return Ok(None),
                stored => bytes.extend(stored?),
            }
        }
    }
    let text = String::from_utf8_lossy(&bytes);
    Ok(match ChatCommand::decode(&text).filter(|_| message.is_line) {
        None => Some((text.trim_end().into(), false)),
        Some(Ok(ChatCommand::Say(text))) => Some((text, false)),
        Some(Ok(ChatCommand::Interrupt(text))) => Some((text, true)),
        Some(_) => None,
    })
}

impl SessionRun {
    pub(super) async fn collect_mail(self: &Arc<Self>, call: MailCall, ticket: u32) -> Result<(), Error> {
        let is_last = call.is_last;
        let (given, waiting) = if self.plan.start.kind == Kind::Command {
            Default::default()
        } else {
            self::call(&self.gateway, call.clone()).await?
        };
        let left = super::core::left_waiting(&call, &given, waiting);
        let (has_more, has_interrupt) =
            (!left.is_empty(), left.iter().any(|id| id.ends_with(INTERRUPT_SUFFIX)));
        for message in &given {
            super::images::fetch_all(&self.gateway, &self.session_dir, &message.text).await;
        }
        let receive = super::pushes::receive(&self.gateway, &self.session_dir, self.work_tree(), &given);
        let pushes = Box::pin(receive).await?;
        let was_given = !given.is_empty();
        let hand_over = move |run: &Self, journal: &mut Journal| {
            for push in pushes {
                let records = push.records(journal, &run.plan);
                journal.queue(records.into_iter().map(|record| redact_record(&run.secrets(), record)));
            }
            let (records, messages) = journal.messages.accept(given);
            journal.queue(records.into_iter().map(|record| redact_record(&run.secrets(), record)));
            journal.sync()?;
            let is_answer = !messages.is_empty() || (is_last && !was_given);
            if is_answer {
                let home = run.session_dir.coding_agent_home();
                run.session_dir.owner.hand_messages(home, Handed { ticket, messages, has_more })?;
                run.wake_sandbox();
            }
            Ok(is_answer)
        };
        let was_handed = (was_given || is_last) && self.with_journal(hand_over).await?;
        self.observe(Event::Collected(Collected { was_given, was_handed, has_interrupt }));
        Ok(())
    }
}
