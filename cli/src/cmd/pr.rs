//! The `pr` command, which lists the pulls, or has a session's work published.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use stratavore_proto::CheckStatus;
use stratavore_proto::v1::{ListPullsRequest, PublishSessionRequest};

use super::launch::uncommitted::{self, OnUncommitted};
use super::shared::consent;
use crate::app::App;
use crate::errors::{Exit, Failure, OK, Result};
use crate::filter::one_line;
use crate::{client, complete, session, view};

const POLL_INTERVAL: Duration = Duration::from_millis(300);

#[derive(Debug, Clone, Args)]
pub(crate) struct PrArgs {
    /// Publish this session's work, now and after each later turn.
    #[arg(value_name = "SESSION", add = complete::sessions())]
    session: Option<String>,
    /// Use this title instead of the agent's, also in later turns. An empty text brings the agent's back.
    #[arg(long, value_name = "TEXT", requires = "session")]
    title: Option<String>,
    /// The same for the description, in Markdown.
    #[arg(long, value_name = "TEXT", requires = "session", allow_hyphen_values = true)]
    description: Option<String>,
    /// Also publish what was uncommitted when the session began, without asking.
    #[arg(long, requires = "session")]
    include_uncommitted: bool,
    /// Also publish commits that the session did not make and that its target branch lacks, without asking.
    #[arg(long, requires = "session")]
    include_commits: bool,
    /// Open the pull request into this branch instead of the session's target.
    #[arg(long, value_name = "BRANCH", requires = "session", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    branch: Option<String>,
    /// Do not wait for the pull request.
    #[arg(short = 'd', long, requires = "session")]
    detach: bool,
    /// Limit the list to this project.
    #[arg(long, conflicts_with = "session", add = complete::projects())]
    project: Option<String>,
    /// Include merged and closed pull requests, and show dates and list prices.
    #[arg(short, long, conflicts_with = "session")]
    all: bool,
    /// Like --all, but only those that have changed since this time, such as 7d (ago).
    #[arg(long, value_name = "TIME", conflicts_with = "session", value_parser = crate::args::value::parse_point_in_time)]
    since: Option<i64>,
}

pub(crate) async fn run(app: &App, args: PrArgs) -> Result<ExitCode> {
    if let Some(name) = &args.session {
        return Box::pin(publish(app, name, &args)).await;
    }
    let mut request = ListPullsRequest {
        project: args.project.unwrap_or_default(),
        all: args.all || args.since.is_some(),
        page_token: String::new(),
    };
    let mut pulls = Vec::new();
    loop {
        let call = async |channel| client::forges(channel).list_pulls(request.clone()).await;
        let page = Box::pin(app.client()?.read("list the pull requests", call)).await?;
        pulls.extend(
            page.pulls
                .into_iter()
                .filter(|pull| args.since.is_none_or(|since| pull.updated_at_unix_ms >= since)),
        );
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() {
            pulls.sort_by_key(|pull| (pull.project.clone(), pull.number == 0, pull.number, pull.issue));
            view::forge::print_pulls(app.output(), &pulls, request.all)?;
            return OK;
        }
    }
}

async fn publish(app: &App, name: &str, args: &PrArgs) -> Result<ExitCode> {
    let session = Box::pin(session::get_or_adopt(app, name)).await?;
    let mut include_uncommitted = args.include_uncommitted;
    if session.pull.is_none() {
        let on_uncommitted = OnUncommitted::from_option(args.include_uncommitted);
        include_uncommitted |= Box::pin(uncommitted::confirm_session(app, &session, on_uncommitted)).await?;
    }
    let mut request = PublishSessionRequest {
        request_id: String::new(),
        session_id: session.id.clone(),
        title: args.title.clone(),
        description: args.description.clone(),
        include_uncommitted,
        include_commits: args.include_commits,
        branch: args.branch.clone(),
    };
    let mut pull = loop {
        let call = async |channel, request_id| {
            client::forges(channel)
                .publish_session(PublishSessionRequest { request_id, ..request.clone() })
                .await
        };
        let answer = Box::pin(app.client()?.mutate(&format!("publish {name}"), None, call)).await;
        if !consent::is_given(app, &answer, consent::FOREIGN_COMMITS)? {
            break answer?.pull.unwrap_or_default();
        }
        request.include_commits = true;
    };
    let mut said = String::new();
    let began = Instant::now();
    while pull.state == "working" && !args.detach {
        if app.globals.timeout.is_some_and(|timeout| began.elapsed() >= timeout) {
            return Err(Failure::new(Exit::Timeout, format!("timed out: {name} is not published yet"))
                .cause("--timeout has passed; the cluster goes on publishing")
                .advise(format!("stratavore sessions show {name}")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        let now = Box::pin(session::get(app, &session.id)).await?;
        pull = now.pull.clone().unwrap_or_default();
        let is_in_turn = session.live && now.state == "working" && pull.detail.is_empty();
        let hold_up = now.status_reason.as_ref().filter(|_| now.live && now.stage == "needs_you");
        let hold_up = hold_up.map(|reason| {
            format!("{}; after `stratavore kill {name}`, this command publishes the work so far", reason.text)
        });
        let reason = match view::change::check_status(&now) {
            _ if let Some(hold_up) = &hold_up => hold_up,
            CheckStatus::Running => "its checks are running",
            CheckStatus::Fixing => "a check has failed, and the agent is trying to fix it",
            _ if is_in_turn => "the session's turn has not ended yet",
            _ => &pull.detail,
        };
        if pull.state == "working" && !reason.is_empty() && reason != said {
            view::print_message(&one_line(&format!("waiting: {reason}; it goes on after Ctrl-C too")));
            reason.clone_into(&mut said);
        }
    }
    view::forge::print_pull(app.output(), &pull)?;
    for warning in view::change::warnings(&Box::pin(session::get(app, &session.id)).await?) {
        view::print_message(&one_line(&format!("warning: {}", warning.text)));
    }
    match pull.state.as_str() {
        "working" | "draft" | "ready" | "resting" | "merged" => OK,
        "stuck" => Err(Failure::new(Exit::Conflict, format!("the work of {name} needs a person"))
            .cause(one_line(&pull.detail))
            .advise("stratavore inbox")),
        _ => Err(Failure::new(Exit::Conflict, format!("cannot publish {name}"))
            .cause("its pull request or issue was closed, or the forge was disconnected")
            .advise(format!("stratavore pr {name}"))),
    }
}
