//! Keeps the dashboard current. Runners and questions come as streams, and the status is polled over the same connection, so each status
//! with a quorum confirms that the streams, however quiet, come from an up-to-date node.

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
use crate::client::{self, Client, Once};
use crate::errors::{Exit, Failure, Result};
use crate::session;

const RECONNECT_PAUSE: Duration = Duration::from_millis(300);

/// After a node sends nothing for this long, another is tried.
const TIMEOUT: Duration = Duration::from_secs(8);

/// Data without a stream is polled this often, and less often if that takes long: see [`rest`].
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The audit tab lists this many of the newest entries.
const AUDIT_ENTRIES: u32 = 500;

/// A node returns a short page when its search takes long. One poll of the audit log asks for at most this many pages.
const AUDIT_PAGES_MAX: usize = 5;

/// All but `found`, which the store would be searched for each time.
const SESSION_STATES: &str =
    "pending starting running working waiting idle throttled parked lost failed storing resting";

/// Only a failure ends it.
type Endless = std::result::Result<Infallible, Status>;

#[derive(Debug, Clone, Copy)]
pub(super) struct Feed<'a> {
    pub(super) app: &'a App,
    /// Empty for all.
    pub(super) project: &'a str,
    pub(super) out: &'a Sender<Message>,
}

impl Feed<'_> {
    /// Goes from node to node for as long as another attempt could succeed.
    pub(super) async fn run(self) -> Result<Infallible> {
        let client = self.app.client()?;
        loop {
            let why = match Box::pin(self.connection(client)).await {
                Once::Fatal(failure) => return Err(failure),
                Once::Refused(status) if is_final(&status) => {
                    return Err(Failure::from_status(&status, "watch the runners"));
                }
                Once::Refused(status) => status.message().to_owned(),
                Once::Broken(why) | Once::Unreached(why) => why,
            };
            client.forget();
            self.send(Message::Lost(why)).await;
            sleep(RECONNECT_PAUSE).await;
        }
    }

    pub(super) async fn send(self, message: Message) {
        // If the receiver is gone, the dashboard is exiting.
        self.out.send(message).await.ok();
    }

    async fn connection(self, client: &Client) -> Once {
        let channel = match timeout(TIMEOUT, client.once(async |channel| Ok(Response::new(channel)))).await {
            Ok(Ok(channel)) => channel,
            Ok(Err(failed)) => return failed,
            Err(_) => return Once::Unreached("no node answers".into()),
        };
        let all = async {
            self.status(&channel).await?;
            self.send(Message::RunnersBegin).await;
            tokio::select! {
                ended = self.statuses(&channel) => ended,
                ended = self.runners(&channel) => ended,
                ended = self.unless_refused(Tab::Inbox, self.questions(&channel)) => ended,
                ended = self.unless_refused(Tab::Budgets, self.budgets(&channel)) => ended,
                ended = Box::pin(self.sessions()) => ended,
            }
        };
        let Err(status) = Box::pin(all).await;
        client.failed(status)
    }

    async fn status(self, channel: &Channel) -> std::result::Result<(), Status> {
        let mut cluster = client::cluster(channel.clone());
        let answer = timeout(TIMEOUT, cluster.get_status(GetStatusRequest::default())).await;
        let status = answer.map_err(|_| Status::deadline_exceeded("the node does not answer"))??.into_inner();
        let (quorum, node) = (status.quorum, status.answered_by);
        self.send(Message::Status(Box::new(status))).await;
        if quorum { Ok(()) } else { Err(Status::deadline_exceeded(format!("node {node} has no quorum"))) }
    }

    async fn statuses(self, channel: &Channel) -> Endless {
        loop {
            sleep(POLL_INTERVAL).await;
            self.status(channel).await?;
        }
    }

    async fn runners(self, channel: &Channel) -> Endless {
        let filter = RunnerFilter { project: self.project.into(), include_ended: true, ..Default::default() };
        let ended_after_unix_ms = (now_ms() - RECENT_MS).max(1).unsigned_abs();
        let request = WatchRunnersRequest { filter: Some(filter), ended_after_unix_ms };
        let mut stream = client::runners(channel.clone()).watch_runners(request).await?.into_inner();
        loop {
            self.send(Message::Runners(stream.message().await?.ok_or_else(ended)?)).await;
        }
    }

    async fn questions(self, channel: &Channel) -> Endless {
        let request = WatchQuestionsRequest { project: self.project.into(), ..Default::default() };
        let mut stream = client::inbox(channel.clone()).watch_questions(request).await?.into_inner();
        loop {
            self.send(Message::Questions(stream.message().await?.ok_or_else(ended)?.questions)).await;
        }
    }

    async fn budgets(self, channel: &Channel) -> Endless {
        loop {
            let began = Instant::now();
            let answer = client::budgets(channel.clone()).list_budgets(ListBudgetsRequest::default()).await?;
            self.send(Message::Budgets(answer.into_inner().budgets)).await;
            rest(began).await;
        }
    }

    /// A viewer may not list sessions, but still gets the runners.
    async fn sessions(self) -> Endless {
        let states = SESSION_STATES.split(' ').map(str::to_owned).collect();
        let request = ListSessionsRequest { project: self.project.into(), states, ..Default::default() };
        loop {
            let began = Instant::now();
            match session::list(self.app, request.clone()).await {
                Ok((all, _)) => {
                    self.send(Message::Sessions(all.iter().map(Entry::of_session).collect())).await
                }
                Err(failure) if failure.exit() == Exit::Permission => {
                    self.send(Message::Sessions(Vec::new())).await;
                    return pending().await;
                }
                // The status reports a cluster that has a problem.
                Err(_) => {}
            }
            rest(began).await;
        }
    }

    /// Polls the data that only `tab` needs. These queries can be expensive, so the caller runs this only while that tab is shown.
    pub(super) async fn poll_for_tab(self, tab: Tab) {
        loop {
            let began = Instant::now();
            let message = match tab {
                Tab::Budgets => {
                    Message::Bill(Box::pin(self.bill()).await.map_err(|failure| failure.sentence()))
                }
                Tab::Audit => {
                    Message::Audit(Box::pin(self.audit()).await.map_err(|failure| failure.sentence()))
                }
                _ => return pending().await,
            };
            self.send(message).await;
            rest(began).await;
        }
    }

    async fn bill(self) -> Result<Vec<BillLine>> {
        let request = GetBillRequest {
            by: vec!["day".into(), "project".into()],
            since_unix_ms: (now_ms() - (DAYS as i64 - 1) * DAY_MS).unsigned_abs(),
            until_unix_ms: None,
        };
        let call = async |channel| client::budgets(channel).get_bill(request.clone()).await;
        Ok(self.app.client()?.read("read the bill", call).await?.lines)
    }

    /// Returns the newest audit entries, oldest first, and the node's remark about them.
    async fn audit(self) -> Result<(Vec<AuditEntry>, String)> {
        let (project, page_size) = (self.project.into(), AUDIT_ENTRIES);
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

    /// A list that is refused stays empty and says why; the others go on.
    async fn unless_refused(self, tab: Tab, feed: impl Future<Output = Endless>) -> Endless {
        let Err(status) = feed.await;
        if !is_final(&status) {
            return Err(status);
        }
        self.send(if tab == Tab::Inbox {
            Message::Questions(Vec::new())
        } else {
            Message::Budgets(Vec::new())
        })
        .await;
        let why = Failure::from_status(&status, &format!("show the {}", tab.title())).sentence();
        self.send(Message::Refused(tab, why)).await;
        pending().await
    }
}

/// Polling takes at most a tenth of the time, however large the response is.
async fn rest(began: Instant) {
    sleep(POLL_INTERVAL.max(began.elapsed() * 10).min(Duration::from_secs(60))).await;
}

fn ended() -> Status {
    Status::unavailable("the node ended the stream")
}

/// Whether every node would say the same.
pub(super) fn is_final(status: &Status) -> bool {
    client::is_reply(status)
        && matches!(
            status.code(),
            Code::PermissionDenied
                | Code::NotFound
                | Code::InvalidArgument
                | Code::Unimplemented
                | Code::FailedPrecondition
        )
}
