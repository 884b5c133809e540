//! Gathers what has come of a task: its result, its changes and its cost.

use std::time::{Duration, Instant};

use stratavore_proto::v1::{
    BillLine, GetDiffRequest, GetDiffResponse, GetSessionCostsRequest, Session, UncommittedWork,
};

use crate::app::App;
use crate::client;
use crate::errors::Result;
use crate::session::{failed_to, latest_report};
use crate::view::report::{Cost, Report};

const DIFF_TIMEOUT: Duration = Duration::from_secs(30);
/// A host reports the last requests a moment after the task's end.
const BILL_TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(200);

/// The cost is that of all `attempts`, of which `session` is one. A part that cannot be read is shown as unknown.
pub(crate) async fn gather(app: &App, session: &Session, attempts: &[&Session]) -> Report {
    let (changes, cost) = tokio::join!(Box::pin(changes(app, session)), Box::pin(cost(app, attempts)));
    let report = session.result.as_ref().and_then(|result| result.report.as_ref());
    Report {
        session: session.clone(),
        answer: report.map(|report| report.answer.clone()).filter(|text| !text.is_empty()),
        later_replies: report.map(|report| report.later_replies.clone()).unwrap_or_default(),
        changes,
        cost,
        attempts: attempts.len(),
        billing_note: None,
    }
}

pub(crate) async fn changes(app: &App, session: &Session) -> Result<GetDiffResponse> {
    let request = GetDiffRequest {
        session: session.id.clone(),
        by_file: true,
        context_lines: Some(0),
        ..Default::default()
    };
    await_diff(app, session, request).await
}

/// `None` if the session has stored no files yet.
pub(crate) async fn uncommitted_at_start(app: &App, session: &Session) -> Result<Option<UncommittedWork>> {
    let request = GetDiffRequest {
        session: session.id.clone(),
        by_file: true,
        uncommitted_at_start: true,
        ..Default::default()
    };
    Ok(await_diff(app, session, request).await?.uncommitted_at_start)
}

async fn await_diff(app: &App, session: &Session, request: GetDiffRequest) -> Result<GetDiffResponse> {
    let began = Instant::now();
    while began.elapsed() < DIFF_TIMEOUT {
        let call = async |channel| client::page(channel).get_diff(request.clone()).await;
        let diff = app.client()?.read("list the changes", call).await?;
        if !diff.is_pending {
            return Ok(diff);
        }
        tokio::time::sleep(PAUSE).await;
    }
    Err(failed_to("list the changes")("the node is still verifying the project's history")
        .advise(format!("stratavore sessions diff {} --stat", session.name)))
}

async fn cost(app: &App, sessions: &[&Session]) -> Result<Cost> {
    let in_transcripts =
        sessions.iter().map(|session| latest_report(session).output_tokens).fold(0, u64::saturating_add);
    let began = Instant::now();
    loop {
        let mut lines: Vec<BillLine> = Vec::new();
        for session in sessions {
            let request = GetSessionCostsRequest { session: session.id.clone() };
            let call = async |channel| client::page(channel).get_session_costs(request.clone()).await;
            lines.extend(app.client()?.read("read the cost", call).await?.lines);
        }
        let cost = Cost::of(&lines, in_transcripts);
        if cost.is_complete || began.elapsed() >= BILL_TIMEOUT {
            return Ok(cost);
        }
        tokio::time::sleep(PAUSE).await;
    }
}
