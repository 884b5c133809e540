//! Sends the questions of a session run to the cluster, brings their answers back, and then sends the receipts (S7). All essential state
//! is in the program's files and in the cluster, so a restarted agent simply resends everything.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use stratavore_adapter::Kind;
use stratavore_adapter::questions::{Answer, Found, Question, Receipt, wakeup};
use stratavore_proto::v1::host_call::Call;
use stratavore_proto::v1::{HostQuestion, QuestionNews, QuestionReceipt, QuestionReply, Words};
use tokio::net::UnixDatagram;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::journal::without;
use super::{Error, Owner, SessionRun, Sessions, blocking, locked};

/// Poll intervals without a wakeup: while a question is pending, and otherwise.
const LOOK: Duration = Duration::from_millis(400);
const IDLE_LOOK: Duration = Duration::from_secs(3);
/// A flood of wakeups costs little.
const PAUSE: Duration = Duration::from_millis(5);
const RETRY: Duration = Duration::from_millis(200);
/// After the cluster has refused a question.
const REFUSED: Duration = Duration::from_secs(10);
/// A program that waits this long without a question has a dialog that no hook is notified of.
const UNASKED: Duration = Duration::from_secs(10);
const LAST_RECEIPTS: Duration = Duration::from_secs(3);
/// More than a row stores of any text.
const SENT_BYTES_MAX: usize = 8192;
const CHOICES_MAX: usize = 32;

/// The questions of this host that the cluster has, by id.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    waiting: Mutex<BTreeMap<String, Waiting>>,
    more: Notify,
}

#[derive(Debug)]
struct Waiting {
    whole: QuestionReply,
    news: Option<QuestionNews>,
    /// Of its stay.
    wake: Arc<Notify>,
}

impl Inbox {
    pub(crate) fn whole(&self, id: &str) -> Option<QuestionReply> {
        locked(&self.waiting).get(id).map(|waiting| waiting.whole.clone())
    }
}

/// Waits for answers in one call for the whole host, since a host has few calls at a time. Runs for the agent's life.
pub(super) async fn listen(sessions: Arc<Sessions>) {
    let (inbox, gateway, mut link) = (&sessions.inbox, sessions.gateway("", 0), sessions.link.subscribe());
    loop {
        let words: Vec<_> = locked(&inbox.waiting)
            .iter()
            .filter(|(_, it)| it.news.is_none())
            .map(|(id, _)| id.clone())
            .collect();
        let has_any = !words.is_empty();
        let answer = tokio::select! {
            answer = Box::pin(gateway.once(Call::AwaitAnswers(Words { words }))), if has_any => answer,
            () = inbox.more.notified() => continue,
            _ = link.changed() => continue,
        };
        let all = answer.map(|answer| answer.questions).unwrap_or_default();
        if all.is_empty() {
            tokio::time::sleep(RETRY).await;
        }
        for news in all {
            if let Some(waiting) = locked(&inbox.waiting).get_mut(&news.id) {
                waiting.news = Some(news);
                waiting.wake.notify_one();
            }
        }
    }
}

/// Until the program has ended.
pub(super) async fn attend(session_run: &Arc<SessionRun>, over: &CancellationToken) {
    if session_run.plan.start.kind == Kind::Command {
        return;
    }
    let mut forwarder =
        Forwarder { session_run, known: BTreeMap::new(), wake: Arc::default(), unasked_since: None };
    over.run_until_cancelled(Box::pin(forwarder.run())).await;
    tokio::time::timeout(LAST_RECEIPTS, Box::pin(forwarder.look())).await.ok();
    let mut waiting = locked(&session_run.sessions.inbox.waiting);
    forwarder.known.values().for_each(|known| drop(waiting.remove(&known.id)));
}

struct Forwarder<'a> {
    session_run: &'a Arc<SessionRun>,
    /// By key.
    known: BTreeMap<String, Known>,
    wake: Arc<Notify>,
    unasked_since: Option<Instant>,
}

struct Known {
    id: String,
    is_delivered: bool,
}

impl Forwarder<'_> {
    async fn run(&mut self) {
        let wakeup = wakeup::of_agent(&self.session_run.plan.start.dir)
            .and_then(|wakeup| UnixDatagram::from_std(wakeup).ok());
        let woken = async || match &wakeup {
            Some(wakeup) => drop(wakeup.recv(&mut [0]).await),
            None => tokio::time::sleep(LOOK).await,
        };
        loop {
            let delivered = self.deliver().await;
            let pause = match delivered.and(self.look().await) {
                Ok(()) if self.known.is_empty() => IDLE_LOOK,
                Ok(()) => LOOK,
                Err(error) => {
                    warn!(session = self.session_run.session_dir.session, %error, "a question cannot be passed on");
                    REFUSED
                }
            };
            tokio::time::sleep(PAUSE).await;
            tokio::select! {
                () = woken() => {}
                () = self.wake.notified() => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Works on the program's files.
    async fn files<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Owner, std::path::PathBuf) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let session_dir = self.session_run.session_dir.clone();
        blocking(move || work(&session_dir.owner, session_dir.agent())).await
    }

    async fn deliver(&mut self) -> Result<(), Error> {
        let news: Vec<_> = {
            let waiting = locked(&self.session_run.sessions.inbox.waiting);
            let awaited = self.known.iter().filter(|(_, known)| !known.is_delivered);
            awaited
                .filter_map(|(key, known)| Some((key.clone(), waiting.get(&known.id)?.news.clone()?)))
                .collect()
        };
        for (key, news) in news {
            if news.state.is_empty() {
                // The node lags, or the cluster was restored: the next poll opens the question again.
                self.drop_known(&key);
                tokio::time::sleep(RETRY).await;
                continue;
            } else if news.state == "sent" {
                let (key, answer) =
                    (key.clone(), Answer { choice: news.choice.map(|at| at as usize), text: news.text });
                self.files(move |owner, dir| owner.deliver_answer(dir, key, answer)).await?;
            }
            self.known.entry(key).and_modify(|known| known.is_delivered = true);
        }
        Ok(())
    }

    async fn look(&mut self) -> Result<(), Error> {
        let (kind, keys) = (self.session_run.plan.start.kind, Vec::from_iter(self.known.keys().cloned()));
        let known = keys.clone();
        let mut all = self.files(move |owner, dir| owner.questions(kind, dir, known)).await?;
        let gone: Vec<_> = keys.into_iter().filter(|key| all.iter().all(|found| found.key != *key)).collect();
        all.extend(gone.into_iter().map(|key| Found {
            key,
            question: None,
            receipt: Some(Receipt::Withdrawn),
        }));
        // Checked after the files: a program that is being stopped drops its questions, and they close with its epoch.
        let runs = self.session_run.is_undisturbed();
        let mut outcome = self.notice_dialog(runs && all.is_empty()).await;
        for Found { key, question, receipt } in all {
            let is_certain = |receipt: &Receipt| match receipt {
                Receipt::Taken => true,
                Receipt::Terminal { choice, text } => !choice.is_empty() || !text.is_empty(),
                Receipt::Withdrawn => false,
            };
            outcome = outcome.and(match (question, receipt) {
                (_, Some(receipt)) if runs || is_certain(&receipt) => self.settle(key, receipt).await,
                (Some(question), _) if runs => self.open(key, question).await,
                _ => Ok(()),
            });
        }
        outcome
    }

    async fn notice_dialog(&mut self, has_no_question: bool) -> Result<(), Error> {
        let what = {
            let summary = &locked(&self.session_run.seen).summary;
            (has_no_question && summary.activity == "waiting").then(|| summary.detail.clone())
        };
        self.unasked_since = what.as_ref().map(|_| self.unasked_since.unwrap_or_else(Instant::now));
        if let Some(what) = what.filter(|_| self.unasked_since.is_some_and(|since| since.elapsed() > UNASKED))
        {
            self.files(move |owner, dir| owner.note_wait(dir, what)).await?;
            self.wake.notify_one();
        }
        Ok(())
    }

    /// Without secrets.
    fn brief(&self, text: &str) -> String {
        let mut text = without(&self.session_run.secrets, text.to_owned());
        text.truncate(text.floor_char_boundary(SENT_BYTES_MAX));
        text
    }

    async fn open(&mut self, key: String, question: Question) -> Result<(), Error> {
        let asked = HostQuestion {
            key: key.clone(),
            kind: self.brief(&question.kind),
            tool: self.brief(&question.tool),
            text: self.brief(&question.text),
            subject: self.brief(&question.subject),
            choices: question.choices.iter().take(CHOICES_MAX).map(|label| self.brief(label)).collect(),
            hidden: question.hidden,
        };
        let id = Box::pin(self.session_run.gateway.ask(Call::Question(asked)))
            .await?
            .words
            .pop()
            .unwrap_or_default();
        let [text, input_json] =
            [question.text, question.input].map(|text| without(&self.session_run.secrets, text));
        let waiting =
            Waiting { whole: QuestionReply { text, input_json }, news: None, wake: Arc::clone(&self.wake) };
        let inbox = &self.session_run.sessions.inbox;
        locked(&inbox.waiting).insert(id.clone(), waiting);
        inbox.more.notify_one();
        self.known.insert(key, Known { id, is_delivered: false });
        Ok(())
    }

    async fn settle(&mut self, key: String, receipt: Receipt) -> Result<(), Error> {
        let (outcome, choice, text) = match receipt {
            Receipt::Taken => ("taken", String::new(), String::new()),
            Receipt::Terminal { choice, text } => ("terminal", self.brief(&choice), self.brief(&text)),
            Receipt::Withdrawn => ("withdrawn", String::new(), String::new()),
        };
        let receipt = QuestionReceipt { key: key.clone(), outcome: outcome.into(), choice, text };
        Box::pin(self.session_run.gateway.ask(Call::Receipt(receipt))).await?;
        self.drop_known(&key);
        self.files(move |owner, dir| owner.forget_question(dir, key)).await
    }

    fn drop_known(&mut self, key: &str) {
        if let Some(known) = self.known.remove(key) {
            locked(&self.session_run.sessions.inbox.waiting).remove(&known.id);
        }
    }
}
