//! Fetches the data of the `top` dashboard and keeps it current. The runners arrive as a stream, and so do the questions that
//! coding agents ask people. Everything else is polled.
//!
//! A stream is silent both when nothing changes and when its node has lost contact with the cluster. To tell these cases apart,
//! the cluster status is polled over the same connection. A status that reports a quorum proves that the streams are up to date.

use std::convert::Infallible;
use std::future::pending;
use std::time::{Duration, Instant};

use stratavore_proto::v1::{
    AuditEntry, BillLine, GetBillRequest, GetStatusRequest, ListAuditRequest, ListBudgetsRequest,
    ListSessionsRequest, RunnerFilter, WatchQuestionsRequest, WatchRunnersRequest,
};
use tokio::sync::mpsc::Sender;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use super::chart::{DAY_MS, DAYS};
use super::data::{Entry, RECENT_MS};
use super::list::Tab;
use super::message::Message;
use super::now_ms;
use crate::app::App;
use crate::client::{self, AttemptError, Client};
use crate::errors::{Exit, Failure, Result};
use crate::session;

const RECONNECT_PAUSE: Duration = Duration::from_millis(300);

/// If a node does not respond within this time, the feed tries another node.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);

/// The interval for data that is polled. Slow queries are repeated less often: see [`sleep_until_next_poll`].
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The audit tab lists this many of the newest entries.
const AUDIT_ENTRIES: u32 = 500;

/// One poll of the audit log asks for at most this many pages. A poll can need several pages, because a node cuts a page short if
/// its search for entries takes too long.
const AUDIT_PAGES_MAX: usize = 5;

/// The session states to list. The state `found` is left out. The cluster has no record of a session in that state, only files on
/// the nodes' disks, and every poll would have to search those files.
const SESSION_STATES: &str =
    "pending starting running working waiting idle throttled parked lost failed storing resting";

const UNFINISHED_STAGES: &str = "needs_you working review pull_request";

/// The result of a loop that runs until a call fails.
type UntilFailure = std::result::Result<Infallible, Status>;

/// The source of the dashboard's data. It sends each update to the dashboard through `sender`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Feed<'a> {
    pub(super) app: &'a App,
    /// The project to show; empty for all projects.
    pub(super) project: &'a str,
    pub(super) sender: &'a Sender<Message>,
}

impl Feed<'_> {
    /// Sends updates to the dashboard, and reconnects through another cluster node after a failure. Returns only when an error
    /// occurs that no retry can fix.
    pub(super) async fn run(self) -> Result<Infallible> {
        let client = self.app.client()?;
        loop {
            let reason = match Box::pin(self.run_connection(client)).await {
                AttemptError::Fatal(failure) => return Err(failure),
                AttemptError::Refused(status) if is_permanent_refusal(&status) => {
                    return Err(Failure::from_status(&status, "watch the runners"));
                }
                AttemptError::Refused(status) => status.message().to_owned(),
                AttemptError::Broken(reason) | AttemptError::Unreached(reason) => reason,
            };
            client.disconnect();
            self.send(Message::ConnectionLost(reason)).await;
            sleep(RECONNECT_PAUSE).await;
        }
    }

    pub(super) async fn send(self, message: Message) {
        // If the receiver is gone, the dashboard is exiting.
        self.sender.send(message).await.ok();
    }

    /// Connects to one node and runs all streams and polls over that connection. Returns how the connection failed.
    async fn run_connection(self, client: &Client) -> AttemptError {
        // The closure sends no request. It only hands back the gRPC channel, once the client has connected to a node.
        let channel =
            match timeout(RESPONSE_TIMEOUT, client.attempt_once(async |channel| Ok(Response::new(channel))))
                .await
            {
                Ok(Ok(channel)) => channel,
                Ok(Err(error)) => return error,
                Err(_) => return AttemptError::Unreached("no node answers".into()),
            };
        let streams_and_polls = async {
            self.fetch_status(&channel).await?;
            self.send(Message::RunnerStreamOpened).await;
            tokio::select! {
                ended = self.poll_status(&channel) => ended,
                ended = self.watch_runners(&channel) => ended,
                ended = self.fill_tab(Tab::Inbox, self.watch_questions(&channel)) => ended,
                ended = self.fill_tab(Tab::Budgets, self.poll_budgets(&channel)) => ended,
                ended = Box::pin(self.poll_sessions()) => ended,
            }
        };
        let Err(status) = Box::pin(streams_and_polls).await;
        client.classify_error(status)
    }

    /// Passes the cluster's status to the dashboard. Fails if the node has no quorum, so that the feed moves on to another node.
    async fn fetch_status(self, channel: &Channel) -> std::result::Result<(), Status> {
        let mut cluster = client::cluster(channel.clone());
        let answer = timeout(RESPONSE_TIMEOUT, cluster.get_status(GetStatusRequest::default())).await;
        let status = answer.map_err(|_| Status::deadline_exceeded("the node does not answer"))??.into_inner();
        let (quorum, node) = (status.quorum, status.answered_by);
        self.send(Message::Status(Box::new(status))).await;
        if quorum { Ok(()) } else { Err(Status::deadline_exceeded(format!("node {node} has no quorum"))) }
    }

    async fn poll_status(self, channel: &Channel) -> UntilFailure {
        loop {
            sleep(POLL_INTERVAL).await;
            self.fetch_status(channel).await?;
        }
    }

    async fn watch_runners(self, channel: &Channel) -> UntilFailure {
        let filter = RunnerFilter { project: self.project.into(), include_ended: true, ..Default::default() };
        let ended_after_unix_ms = (now_ms() - RECENT_MS).max(1).unsigned_abs();
        let request = WatchRunnersRequest { filter: Some(filter), ended_after_unix_ms };
        let mut stream = client::runners(channel.clone()).watch_runners(request).await?.into_inner();
        loop {
            self.send(Message::Runners(stream.message().await?.ok_or_else(stream_ended)?)).await;
        }
    }

    async fn watch_questions(self, channel: &Channel) -> UntilFailure {
        let request = WatchQuestionsRequest { project: self.project.into(), ..Default::default() };
        let mut stream = client::inbox(channel.clone()).watch_questions(request).await?.into_inner();
        loop {
            self.send(Message::Questions(stream.message().await?.ok_or_else(stream_ended)?.questions)).await;
        }
    }

    async fn poll_budgets(self, channel: &Channel) -> UntilFailure {
        loop {
            let began = Instant::now();
            let answer = client::budgets(channel.clone()).list_budgets(ListBudgetsRequest::default()).await?;
            self.send(Message::Budgets(answer.into_inner().budgets)).await;
            sleep_until_next_poll(began).await;
        }
    }

    /// Polls the sessions. A user with the role `viewer` is not allowed to list them, and sees only the runners.
    async fn poll_sessions(self) -> UntilFailure {
        loop {
            let began = Instant::now();
            match self.fetch_sessions().await {
                Ok(message) => self.send(message).await,
                Err(failure) if failure.exit_status() == Exit::Permission => {
                    self.send(Message::Sessions { entries: Vec::new(), is_cut: false }).await;
                    return pending().await;
                }
                // The status poll already reports problems of the cluster.
                Err(_) => {}
            }
            sleep_until_next_poll(began).await;
        }
    }

    /// The newest sessions, and all older ones that are not finished.
    async fn fetch_sessions(self) -> Result<Message> {
        let words = |text: &str| text.split(' ').map(str::to_owned).collect();
        let all = ListSessionsRequest {
            project: self.project.into(),
            states: words(SESSION_STATES),
            ..Default::default()
        };
        let newest = ListSessionsRequest { newest: session::NEWEST_MAX, ..all.clone() };
        let (mut sessions, _) = session::list(self.app, newest).await?;
        let is_cut = sessions.len() >= session::NEWEST_MAX as usize;
        if is_cut {
            let unfinished = ListSessionsRequest { stages: words(UNFINISHED_STAGES), ..all };
            // A session that is in both lists is shown once, as the later one has it.
            sessions.extend(session::list(self.app, unfinished).await?.0);
        }
        Ok(Message::Sessions { entries: sessions.iter().map(Entry::from_session).collect(), is_cut })
    }

    /// Polls the data that only `tab` needs. These queries can be expensive, so the caller runs this only while that tab is
    /// shown.
    pub(super) async fn poll_for_tab(self, tab: Tab) {
        loop {
            let began = Instant::now();
            let message = match tab {
                Tab::Budgets => Message::Bill(
                    Box::pin(self.fetch_bill()).await.map_err(|failure| failure.render_one_line()),
                ),
                Tab::Audit => Message::Audit(
                    Box::pin(self.fetch_audit()).await.map_err(|failure| failure.render_one_line()),
                ),
                _ => return pending().await,
            };
            self.send(message).await;
            sleep_until_next_poll(began).await;
        }
    }

    /// Fetches what was spent in the last [`DAYS`] days, by day and project.
    async fn fetch_bill(self) -> Result<Vec<BillLine>> {
        let request = GetBillRequest {
            by: vec!["day".into(), "project".into()],
            since_unix_ms: (now_ms() - (DAYS as i64 - 1) * DAY_MS).unsigned_abs(),
            until_unix_ms: None,
        };
        let call = async |channel| client::budgets(channel).get_bill(request.clone()).await;
        Ok(self.app.client()?.read("read the bill", call).await?.lines)
    }

    /// Returns the newest audit entries, oldest first, and a note from the node. The note warns the user if entries might be
    /// missing.
    async fn fetch_audit(self) -> Result<(Vec<AuditEntry>, String)> {
        let (project, page_size) = (self.project.into(), AUDIT_ENTRIES);
        // `last` asks for the newest page. The loop then pages backwards.
        let mut request = ListAuditRequest { project, page_size, last: true, ..Default::default() };
        let (mut entries, mut note) = (Vec::new(), String::new());
        for _ in 0..AUDIT_PAGES_MAX {
            let call = async |channel| client::audit(channel).list_audit(request.clone()).await;
            let page = self.app.client()?.read("read the audit log", call).await?;
            request.page_size = request.page_size.saturating_sub(page.entries.len() as u32);
            (request.before, note) = (page.previous, page.note);
            entries.splice(..0, page.entries);
            if request.page_size == 0 || request.before.is_none() {
                break;
            }
        }
        Ok((entries, note))
    }

    /// Runs `updates`, the stream or poll that fills `tab`. If the cluster permanently refuses the request, this function empties
    /// the tab, shows the reason there, and never returns, so that the other streams and polls continue.
    async fn fill_tab(self, tab: Tab, updates: impl Future<Output = UntilFailure>) -> UntilFailure {
        let Err(status) = updates.await;
        if !is_permanent_refusal(&status) {
            return Err(status);
        }
        // The inbox is the tab that lists the questions.
        self.send(if tab == Tab::Inbox {
            Message::Questions(Vec::new())
        } else {
            Message::Budgets(Vec::new())
        })
        .await;
        let reason = Failure::from_status(&status, &format!("show the {}", tab.title())).render_one_line();
        self.send(Message::Refused(tab, reason)).await;
        pending().await
    }
}

/// Sleeps ten times as long as the last query took, but at least the poll interval and at most a minute, to limit the load on the
/// node.
async fn sleep_until_next_poll(began: Instant) {
    sleep(POLL_INTERVAL.max(began.elapsed() * 10).min(Duration::from_secs(60))).await;
}

fn stream_ended() -> Status {
    Status::unavailable("the node ended the stream")
}

/// Whether this is a refusal that a retry or another node would only repeat.
pub(super) fn is_permanent_refusal(status: &Status) -> bool {
    client::is_from_node(status)
        && matches!(
            status.code(),
            Code::PermissionDenied
                | Code::NotFound
                | Code::InvalidArgument
                | Code::Unimplemented
                | Code::FailedPrecondition
        )
}
