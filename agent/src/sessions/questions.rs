//! Connects the questions of coding agents, such as Claude Code, with the cluster's inbox. For each running session, this module
//! sends new questions to the cluster and brings the answers back. When a question has ended, the module sends the cluster a
//! *receipt*. The receipt says whether the inbox's answer took effect, a person answered at the terminal, or the question was
//! withdrawn (rule S7 in docs/internals/protocol.md).
//!
//! This module runs in the host agent. It exchanges questions, answers and receipts with a coding agent through files in the
//! coding agent's home directory. A *wakeup* is a datagram that announces a change to those files. All essential state is in the
//! files and in the cluster, so a restarted host agent simply sends everything again. A question is identified by a *key* in the
//! files, and by an *id* in the cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use stratavore_adapter::Kind;
use stratavore_adapter::questions::{Answer, Question, QuestionState, Receipt, wakeup};
use stratavore_proto::SessionState;
use stratavore_proto::v1::host_call::Call;
use stratavore_proto::v1::{HostQuestion, QuestionNews, QuestionReceipt, QuestionReply, Words};
use tokio::net::UnixDatagram;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::journal::redact;
use super::{Error, Owner, SessionRun, Sessions, run_blocking};

/// How often the files are checked without a wakeup: `POLL_INTERVAL` while a question is open, and `IDLE_POLL_INTERVAL`
/// otherwise.
const POLL_INTERVAL: Duration = Duration::from_millis(400);
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(3);
/// The shortest time between two checks, so that a flood of wakeups costs little.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(5);
/// The delay before calling the cluster's node again, after the node has returned no updates or has not recognised a question.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The delay after an error, such as the cluster's refusal of a question.
const ERROR_DELAY: Duration = Duration::from_secs(10);
/// Some dialogs of a coding agent appear only on its terminal, and not in the files. Such a dialog is assumed to be open once the
/// coding agent has waited this long with no question in the files.
const DIALOG_DELAY: Duration = Duration::from_secs(10);
/// The time limit for sending the last receipts after the coding agent has ended.
const LAST_RECEIPTS_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a request for a question's full text waits for the question's id. A node waits a little longer for the reply.
const ID_TIMEOUT: Duration = Duration::from_secs(4);
/// Longer texts are truncated before they are sent. Nothing is lost by that, since the cluster's own limit is lower.
const SENT_BYTES_MAX: usize = 8192;
/// At most this many of a question's choices are sent.
const CHOICES_MAX: usize = 32;

/// This host's part of the inbox: the open questions that it has sent to the cluster.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    /// The questions by id.
    open: Mutex<BTreeMap<String, OpenQuestion>>,
    /// Notified when a question is added.
    question_added: watch::Sender<()>,
}

#[derive(Debug)]
struct OpenQuestion {
    /// The question's untruncated text and tool input, which a node fetches on request.
    full_text: QuestionReply,
    /// The cluster's answer, or its report that the question is closed or unknown.
    update: Option<QuestionNews>,
    /// Wakes the [`Forwarder`] of the question's session.
    wake: Arc<Notify>,
}

impl Inbox {
    /// Waits for the answer to a question that the cluster has. `wake` is notified when [`Self::update`] has it.
    pub(super) fn add(&self, id: String, full_text: QuestionReply, wake: Arc<Notify>) {
        self.open.lock().insert(id, OpenQuestion { full_text, update: None, wake });
        self.question_added.send_replace(());
    }

    pub(super) fn update(&self, id: &str) -> Option<QuestionNews> {
        self.open.lock().get(id)?.update.clone()
    }

    pub(super) fn forget(&self, id: &str) {
        self.open.lock().remove(id);
    }

    /// Waits for a question that is not here yet: the cluster shows it to people before its id has come back to this host.
    pub(crate) async fn full_text(&self, id: &str) -> Option<QuestionReply> {
        let (mut added, deadline) =
            (self.question_added.subscribe(), tokio::time::Instant::now() + ID_TIMEOUT);
        loop {
            if let Some(question) = self.open.lock().get(id) {
                return Some(question.full_text.clone());
            }
            tokio::time::timeout_at(deadline, added.changed()).await.ok()?.ok()?;
        }
    }
}

/// Receives the answers to this host's questions for as long as the host agent runs. One call to the node waits for all questions
/// together, because a host is allowed only a few open calls at a time.
pub(super) async fn receive_answers(sessions: Arc<Sessions>) {
    // The calls below concern no single session, so "" and 0 are passed as the session and the epoch.
    let (inbox, gateway, mut connection) =
        (&sessions.inbox, sessions.gateway("", 0), sessions.node_connection.subscribe());
    let mut question_added = inbox.question_added.subscribe();
    loop {
        let ids: Vec<_> = inbox
            .open
            .lock()
            .iter()
            .filter(|(_, question)| question.update.is_none())
            .map(|(id, _)| id.clone())
            .collect();
        let has_unanswered = !ids.is_empty();
        let response = tokio::select! {
            // `Words` is a general-purpose list of strings.
            response = Box::pin(gateway.call_once(Call::AwaitAnswers(Words { words: ids }))), if has_unanswered => response,
            _ = question_added.changed() => continue,
            _ = connection.changed() => continue,
        };
        let updates = response.map(|response| response.questions).unwrap_or_default();
        if updates.is_empty() {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        for update in updates {
            if let Some(question) = inbox.open.lock().get_mut(&update.id) {
                question.update = Some(update);
                question.wake.notify_one();
            }
        }
    }
}

/// Forwards a session's questions until `ended` is cancelled.
pub(super) async fn forward(session_run: &Arc<SessionRun>, ended: &CancellationToken) {
    // A session that runs a plain command instead of a coding agent has no questions.
    if session_run.plan.start.kind == Kind::Command {
        return;
    }
    let mut forwarder =
        Forwarder { session_run, sent: BTreeMap::new(), wake: Arc::default(), dialog_since: None };
    ended.run_until_cancelled(Box::pin(forwarder.run())).await;
    tokio::time::timeout(LAST_RECEIPTS_TIMEOUT, Box::pin(forwarder.forward_changes())).await.ok();
    let mut open_questions = session_run.sessions.inbox.open.lock();
    forwarder.sent.values().for_each(|sent| drop(open_questions.remove(&sent.id)));
}

/// Forwards the questions of one session.
struct Forwarder<'a> {
    session_run: &'a Arc<SessionRun>,
    /// The questions that have been sent to the cluster, by key.
    sent: BTreeMap<String, SentQuestion>,
    /// Notified when an answer has arrived, or when this forwarder has itself written a question to the files.
    wake: Arc<Notify>,
    /// Since when the coding agent has been waiting while the files contain no question.
    dialog_since: Option<Instant>,
}

struct SentQuestion {
    id: String,
    /// Whether the cluster's update has been handled: the answer is written to the files, or the question is closed.
    is_delivered: bool,
}

impl Forwarder<'_> {
    async fn run(&mut self) {
        let wakeup_socket = wakeup::bind_host_agent_socket(&self.session_run.plan.start.dir)
            .and_then(|socket| UnixDatagram::from_std(socket).ok());
        let wait_for_wakeup = async || match &wakeup_socket {
            Some(socket) => drop(socket.recv(&mut [0]).await),
            None => tokio::time::sleep(POLL_INTERVAL).await,
        };
        loop {
            let delivered = self.deliver_answers().await;
            let pause = match delivered.and(self.forward_changes().await) {
                Ok(()) if self.sent.is_empty() => IDLE_POLL_INTERVAL,
                Ok(()) => POLL_INTERVAL,
                Err(error) => {
                    warn!(session = self.session_run.session_dir.session, %error, "cannot forward a question or its answer");
                    ERROR_DELAY
                }
            };
            tokio::time::sleep(POLL_INTERVAL_MIN).await;
            tokio::select! {
                () = wait_for_wakeup() => {}
                () = self.wake.notified() => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Runs a blocking operation on the coding agent's home directory, as the Unix account that owns the files.
    async fn run_as_file_owner<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Owner, std::path::PathBuf) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let session_dir = self.session_run.session_dir.clone();
        run_blocking(move || work(&session_dir.owner, session_dir.coding_agent_home())).await
    }

    /// Writes the answers that have arrived to the coding agent's files.
    async fn deliver_answers(&mut self) -> Result<(), Error> {
        let updates: Vec<_> = {
            let open_questions = self.session_run.sessions.inbox.open.lock();
            let undelivered = self.sent.iter().filter(|(_, sent)| !sent.is_delivered);
            undelivered
                .filter_map(|(key, sent)| Some((key.clone(), open_questions.get(&sent.id)?.update.clone()?)))
                .collect()
        };
        for (key, update) in updates {
            if update.state.is_empty() {
                // The node does not know the question, because the node lags or the cluster was restored from a backup. The next
                // check of the files sends the question again.
                self.remove_sent(&key);
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            } else if update.state == "sent" {
                // The state "sent" means that a person has answered in the inbox, and that the cluster now waits for the receipt.
                let (key, answer) = (
                    key.clone(),
                    Answer { choice: update.choice.map(|index| index as usize), text: update.text },
                );
                self.run_as_file_owner(move |owner, dir| owner.deliver_answer(dir, key, answer)).await?;
                self.session_run.wake_sandbox();
            }
            self.sent.entry(key).and_modify(|sent| sent.is_delivered = true);
        }
        Ok(())
    }

    /// Sends new questions and receipts from the coding agent's files to the cluster.
    async fn forward_changes(&mut self) -> Result<(), Error> {
        let (kind, keys) = (self.session_run.plan.start.kind, Vec::from_iter(self.sent.keys().cloned()));
        let sent_keys = keys.clone();
        let mut states =
            self.run_as_file_owner(move |owner, dir| owner.questions(kind, dir, sent_keys)).await?;
        let vanished_keys: Vec<_> =
            keys.into_iter().filter(|key| states.iter().all(|state| state.key != *key)).collect();
        states.extend(vanished_keys.into_iter().map(|key| QuestionState {
            key,
            question: None,
            receipt: Some(Receipt::Withdrawn),
        }));
        // A coding agent that is being stopped drops its questions. They must not count as withdrawn or answered, because the
        // cluster closes them itself when the run ends. `is_running` is checked after the files were read, so that it also
        // detects a stop that began during the read.
        let is_running = self.session_run.is_running();
        let mut outcome = self.detect_dialog(is_running && states.is_empty()).await;
        for QuestionState { key, question, receipt } in states {
            // Whether the receipt proves that the question was answered. Any other receipt might be a side effect of stopping the
            // coding agent. `Taken` means that the inbox's answer took effect.
            let proves_answer = |receipt: &Receipt| match receipt {
                Receipt::Taken => true,
                Receipt::Terminal { choice, text } => !choice.is_empty() || !text.is_empty(),
                Receipt::Withdrawn => false,
            };
            outcome = outcome.and(match (question, receipt) {
                (_, Some(receipt)) if is_running || proves_answer(&receipt) => {
                    self.send_receipt(key, receipt).await
                }
                (Some(question), _) if is_running => self.send_question(key, question).await,
                _ => Ok(()),
            });
        }
        outcome
    }

    /// Detects a dialog that appears only on the terminal (see [`DIALOG_DELAY`]), and writes a question for it to the files.
    async fn detect_dialog(&mut self, has_no_question: bool) -> Result<(), Error> {
        let waiting_for = {
            let summary = self.session_run.summary();
            (has_no_question && SessionState::parse(&summary.activity) == SessionState::Waiting)
                .then_some(summary.detail)
        };
        self.dialog_since = waiting_for.as_ref().map(|_| self.dialog_since.unwrap_or_else(Instant::now));
        if let Some(waiting_for) =
            waiting_for.filter(|_| self.dialog_since.is_some_and(|since| since.elapsed() > DIALOG_DELAY))
        {
            self.run_as_file_owner(move |owner, dir| owner.post_terminal_question(dir, waiting_for)).await?;
            self.wake.notify_one();
        }
        Ok(())
    }

    fn redact_and_truncate(&self, text: &str) -> String {
        let mut text = redact(&self.session_run.secrets(), text.to_owned());
        text.truncate(text.floor_char_boundary(SENT_BYTES_MAX));
        text
    }

    async fn send_question(&mut self, key: String, question: Question) -> Result<(), Error> {
        let host_question = HostQuestion {
            key: key.clone(),
            // A question from the session's files must not pass for one of the egress proxy, whose answer changes the list.
            kind: self.redact_and_truncate(if question.kind == super::egress::KIND {
                ""
            } else {
                &question.kind
            }),
            tool: self.redact_and_truncate(&question.tool),
            text: self.redact_and_truncate(&question.text),
            subject: self.redact_and_truncate(&question.subject),
            choices: question
                .choices
                .iter()
                .take(CHOICES_MAX)
                .map(|label| self.redact_and_truncate(label))
                .collect(),
            // True if the coding agent's own screen does not show the question.
            hidden: question.hidden,
        };
        let id = Box::pin(self.session_run.gateway.call_with_retry(Call::Question(host_question)))
            .await?
            .into_question_id();
        let [text, input_json] =
            [question.text, question.input].map(|text| redact(&self.session_run.secrets(), text));
        self.session_run.sessions.inbox.add(
            id.clone(),
            QuestionReply { text, input_json },
            Arc::clone(&self.wake),
        );
        self.sent.insert(key, SentQuestion { id, is_delivered: false });
        Ok(())
    }

    async fn send_receipt(&mut self, key: String, receipt: Receipt) -> Result<(), Error> {
        let (outcome, choice, text) = match receipt {
            Receipt::Taken => ("taken", String::new(), String::new()),
            Receipt::Terminal { choice, text } => {
                ("terminal", self.redact_and_truncate(&choice), self.redact_and_truncate(&text))
            }
            Receipt::Withdrawn => ("withdrawn", String::new(), String::new()),
        };
        let receipt = QuestionReceipt { key: key.clone(), outcome: outcome.into(), choice, text };
        Box::pin(self.session_run.gateway.call_with_retry(Call::Receipt(receipt))).await?;
        self.remove_sent(&key);
        self.run_as_file_owner(move |owner, dir| owner.forget_question(dir, key))
            .await
            .inspect(|()| self.session_run.wake_sandbox())
    }

    fn remove_sent(&mut self, key: &str) {
        if let Some(sent) = self.sent.remove(key) {
            self.session_run.sessions.inbox.open.lock().remove(&sent.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_full_text_is_found_if_a_reader_asks_before_the_id_has_come_back() {
        let inbox = Inbox::default();
        let reply = QuestionReply { text: "all of it".into(), input_json: String::new() };
        let add_late = async {
            for id in ["another", "wanted"] {
                tokio::task::yield_now().await;
                inbox.add(id.into(), reply.clone(), Arc::default());
            }
        };
        let (found, unknown, ()) =
            tokio::join!(inbox.full_text("wanted"), inbox.full_text("unknown"), add_late);
        assert_eq!((found, unknown), (Some(reply), None));
    }
}
