//! Connects the questions of agent programs, such as Claude Code, with the cluster's inbox. The inbox lists everything that waits
//! for a person. For each running session, this module sends new questions to the cluster and brings the answers back. It then sends
//! a receipt, which says whether the cluster's answer or one given at the terminal took effect (rule S7 in docs/protocol.md).
//!
//! All essential state is in the program's files and in the cluster, so a restarted host agent resends everything. A question has
//! a key in the program's files and an id in the cluster.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use stratavore_adapter::Kind;
use stratavore_adapter::questions::{Answer, Question, QuestionState, Receipt, wakeup};
use stratavore_proto::v1::host_call::Call;
use stratavore_proto::v1::{HostQuestion, QuestionNews, QuestionReceipt, QuestionReply, Words};
use tokio::net::UnixDatagram;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::journal::redact;
use super::{Error, Owner, SessionRun, Sessions, blocking, locked};

/// How often the files are checked without a wakeup: `POLL_INTERVAL` while a question is open, and `IDLE_POLL_INTERVAL` otherwise.
const POLL_INTERVAL: Duration = Duration::from_millis(400);
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(3);
/// The shortest time between two checks, so that a flood of wakeups costs little.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(5);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The delay after an error, such as the cluster's refusal of a question.
const ERROR_DELAY: Duration = Duration::from_secs(10);
/// If a program waits this long without having posted a question, it is showing a dialog that none of its hooks reports.
const DIALOG_DELAY: Duration = Duration::from_secs(10);
/// How long the last receipts may take after the program has ended.
const LAST_RECEIPTS_TIMEOUT: Duration = Duration::from_secs(3);
/// Longer texts are truncated before they are sent. The cluster stores even less of them.
const SENT_BYTES_MAX: usize = 8192;
const CHOICES_MAX: usize = 32;

/// The open questions of this host that the cluster knows, by id.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    waiting: Mutex<BTreeMap<String, OpenQuestion>>,
    /// Notified when a question is added.
    question_added: Notify,
}

#[derive(Debug)]
struct OpenQuestion {
    /// The untruncated text and input, which a node fetches on request.
    full_text: QuestionReply,
    /// The cluster's answer, or its report that the question is closed or unknown.
    update: Option<QuestionNews>,
    /// Wakes the [`Forwarder`] of the question's session.
    wake: Arc<Notify>,
}

impl Inbox {
    pub(crate) fn full_text(&self, id: &str) -> Option<QuestionReply> {
        locked(&self.waiting).get(id).map(|waiting| waiting.full_text.clone())
    }
}

/// Waits for the answers to all questions of this host in a single call, because a host may have only a few calls open at a time.
/// It runs as long as the agent does.
pub(super) async fn receive_answers(sessions: Arc<Sessions>) {
    // The gateway makes calls to the node. These calls concern no single session, so it gets an empty session id and epoch 0.
    let (inbox, gateway, mut link) = (&sessions.inbox, sessions.gateway("", 0), sessions.link.subscribe());
    loop {
        let ids: Vec<_> = locked(&inbox.waiting)
            .iter()
            .filter(|(_, question)| question.update.is_none())
            .map(|(id, _)| id.clone())
            .collect();
        let has_any = !ids.is_empty();
        let answer = tokio::select! {
            answer = Box::pin(gateway.call_once(Call::AwaitAnswers(Words { words: ids }))), if has_any => answer,
            () = inbox.question_added.notified() => continue,
            _ = link.changed() => continue,
        };
        let updates = answer.map(|answer| answer.questions).unwrap_or_default();
        if updates.is_empty() {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        for update in updates {
            if let Some(waiting) = locked(&inbox.waiting).get_mut(&update.id) {
                waiting.update = Some(update);
                waiting.wake.notify_one();
            }
        }
    }
}

/// Forwards a session's questions until `ended` is cancelled.
pub(super) async fn forward(session_run: &Arc<SessionRun>, ended: &CancellationToken) {
    if session_run.plan.start.kind == Kind::Command {
        return;
    }
    let mut forwarder =
        Forwarder { session_run, known: BTreeMap::new(), wake: Arc::default(), dialog_since: None };
    ended.run_until_cancelled(Box::pin(forwarder.run())).await;
    tokio::time::timeout(LAST_RECEIPTS_TIMEOUT, Box::pin(forwarder.forward_changes())).await.ok();
    let mut waiting = locked(&session_run.sessions.inbox.waiting);
    forwarder.known.values().for_each(|known| drop(waiting.remove(&known.id)));
}

/// Forwards the questions of one session.
struct Forwarder<'a> {
    session_run: &'a Arc<SessionRun>,
    /// The questions that the cluster knows, by key.
    known: BTreeMap<String, SentQuestion>,
    /// Notified when an answer has arrived, or when this forwarder has posted a question itself.
    wake: Arc<Notify>,
    /// Since when the program has been waiting without a question.
    dialog_since: Option<Instant>,
}

struct SentQuestion {
    id: String,
    /// Whether the cluster's update has been handled: the answer is written to the program's files, or the question is closed.
    is_delivered: bool,
}

impl Forwarder<'_> {
    async fn run(&mut self) {
        // The socket on which the program's side signals that its files have changed.
        let wakeup = wakeup::of_agent(&self.session_run.plan.start.dir)
            .and_then(|wakeup| UnixDatagram::from_std(wakeup).ok());
        let woken = async || match &wakeup {
            Some(wakeup) => drop(wakeup.recv(&mut [0]).await),
            None => tokio::time::sleep(POLL_INTERVAL).await,
        };
        loop {
            let delivered = self.deliver().await;
            let pause = match delivered.and(self.forward_changes().await) {
                Ok(()) if self.known.is_empty() => IDLE_POLL_INTERVAL,
                Ok(()) => POLL_INTERVAL,
                Err(error) => {
                    warn!(session = self.session_run.session_dir.session, %error, "a question cannot be passed on");
                    ERROR_DELAY
                }
            };
            tokio::time::sleep(POLL_INTERVAL_MIN).await;
            tokio::select! {
                () = woken() => {}
                () = self.wake.notified() => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Runs a blocking operation on the program's home directory, as the owner of its files.
    async fn with_files<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Owner, std::path::PathBuf) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let session_dir = self.session_run.session_dir.clone();
        blocking(move || work(&session_dir.owner, session_dir.agent())).await
    }

    /// Writes the answers that have arrived to the program's files.
    async fn deliver(&mut self) -> Result<(), Error> {
        let updates: Vec<_> = {
            let waiting = locked(&self.session_run.sessions.inbox.waiting);
            let awaited = self.known.iter().filter(|(_, known)| !known.is_delivered);
            awaited
                .filter_map(|(key, known)| Some((key.clone(), waiting.get(&known.id)?.update.clone()?)))
                .collect()
        };
        for (key, update) in updates {
            if update.state.is_empty() {
                // The node does not know the question, because it lags or the cluster was restored from a backup. The next check of
                // the files sends the question again.
                self.drop_known(&key);
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            } else if update.state == "sent" {
                // A person has answered in the inbox, and the cluster now waits for the receipt.
                let (key, answer) =
                    (key.clone(), Answer { choice: update.choice.map(|at| at as usize), text: update.text });
                self.with_files(move |owner, dir| owner.deliver_answer(dir, key, answer)).await?;
            }
            self.known.entry(key).and_modify(|known| known.is_delivered = true);
        }
        Ok(())
    }

    /// Sends new questions and receipts from the program's files to the cluster.
    async fn forward_changes(&mut self) -> Result<(), Error> {
        let (kind, keys) = (self.session_run.plan.start.kind, Vec::from_iter(self.known.keys().cloned()));
        let known = keys.clone();
        let mut states = self.with_files(move |owner, dir| owner.questions(kind, dir, known)).await?;
        let gone: Vec<_> =
            keys.into_iter().filter(|key| states.iter().all(|state| state.key != *key)).collect();
        states.extend(gone.into_iter().map(|key| QuestionState {
            key,
            question: None,
            receipt: Some(Receipt::Withdrawn),
        }));
        // This is checked after the files were read. A program that is being stopped drops its questions, which must not count as
        // withdrawn or answered: the cluster closes them when the run ends.
        let is_running = self.session_run.is_running();
        let mut outcome = self.detect_dialog(is_running && states.is_empty()).await;
        for QuestionState { key, question, receipt } in states {
            // Whether the receipt proves a real answer, so that it cannot be a side effect of stopping the program.
            let is_certain = |receipt: &Receipt| match receipt {
                Receipt::Taken => true,
                Receipt::Terminal { choice, text } => !choice.is_empty() || !text.is_empty(),
                Receipt::Withdrawn => false,
            };
            outcome = outcome.and(match (question, receipt) {
                (_, Some(receipt)) if is_running || is_certain(&receipt) => {
                    self.send_receipt(key, receipt).await
                }
                (Some(question), _) if is_running => self.send_question(key, question).await,
                _ => Ok(()),
            });
        }
        outcome
    }

    /// Posts a question for a dialog that has waited for [`DIALOG_DELAY`] without one.
    async fn detect_dialog(&mut self, has_no_question: bool) -> Result<(), Error> {
        let what = {
            let summary = &locked(&self.session_run.view).summary;
            (has_no_question && summary.activity == "waiting").then(|| summary.detail.clone())
        };
        self.dialog_since = what.as_ref().map(|_| self.dialog_since.unwrap_or_else(Instant::now));
        if let Some(what) =
            what.filter(|_| self.dialog_since.is_some_and(|since| since.elapsed() > DIALOG_DELAY))
        {
            self.with_files(move |owner, dir| owner.post_terminal_question(dir, what)).await?;
            self.wake.notify_one();
        }
        Ok(())
    }

    /// Redacts secrets and truncates the text.
    fn shorten(&self, text: &str) -> String {
        let mut text = redact(&self.session_run.secrets, text.to_owned());
        text.truncate(text.floor_char_boundary(SENT_BYTES_MAX));
        text
    }

    async fn send_question(&mut self, key: String, question: Question) -> Result<(), Error> {
        let asked = HostQuestion {
            key: key.clone(),
            kind: self.shorten(&question.kind),
            tool: self.shorten(&question.tool),
            text: self.shorten(&question.text),
            subject: self.shorten(&question.subject),
            choices: question.choices.iter().take(CHOICES_MAX).map(|label| self.shorten(label)).collect(),
            hidden: question.hidden,
        };
        // The node replies with a list of strings that holds the question's id.
        let id = Box::pin(self.session_run.gateway.call_with_retry(Call::Question(asked)))
            .await?
            .words
            .pop()
            .unwrap_or_default();
        let [text, input_json] =
            [question.text, question.input].map(|text| redact(&self.session_run.secrets, text));
        let waiting = OpenQuestion {
            full_text: QuestionReply { text, input_json },
            update: None,
            wake: Arc::clone(&self.wake),
        };
        let inbox = &self.session_run.sessions.inbox;
        locked(&inbox.waiting).insert(id.clone(), waiting);
        inbox.question_added.notify_one();
        self.known.insert(key, SentQuestion { id, is_delivered: false });
        Ok(())
    }

    async fn send_receipt(&mut self, key: String, receipt: Receipt) -> Result<(), Error> {
        let (outcome, choice, text) = match receipt {
            Receipt::Taken => ("taken", String::new(), String::new()),
            Receipt::Terminal { choice, text } => ("terminal", self.shorten(&choice), self.shorten(&text)),
            Receipt::Withdrawn => ("withdrawn", String::new(), String::new()),
        };
        let receipt = QuestionReceipt { key: key.clone(), outcome: outcome.into(), choice, text };
        Box::pin(self.session_run.gateway.call_with_retry(Call::Receipt(receipt))).await?;
        self.drop_known(&key);
        self.with_files(move |owner, dir| owner.forget_question(dir, key)).await
    }

    fn drop_known(&mut self, key: &str) {
        if let Some(known) = self.known.remove(key) {
            locked(&self.session_run.sessions.inbox.waiting).remove(&known.id);
        }
    }
}
