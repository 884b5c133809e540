//! `stratavore preview`: starts a session's application in a sandbox, and serves it to a browser under `*.localhost`.
//! It also lists the previews, prints their logs and stops them.

use std::convert::Infallible;
use std::process::ExitCode;

use clap::Args;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use stratavore_preview::Target;
use stratavore_proto::PreviewState;
use stratavore_proto::v1::{KillRunnersRequest, ListPreviewsRequest, OpenPreviewRequest, Preview};
use tokio::net::TcpStream;

use super::logs::LogsArgs;
use super::ui::listener::{Listener, Peer};
use super::ui::previews::{self, Previews};
use super::ui::show_link;
use crate::app::App;
use crate::client::Client;
use crate::errors::{Exit, Failure, OK, Result};
use crate::{client, complete, view};

#[derive(Debug, Clone, Args)]
pub(crate) struct PreviewArgs {
    /// Name, id or unique id prefix. Without one, the previews are listed.
    #[arg(value_name = "SESSION", add = complete::sessions())]
    session: Option<String>,
    /// Run the application without the session's changes, for comparison.
    #[arg(long, requires = "session")]
    base: bool,
    /// The port on this machine (default: any free one).
    #[arg(long, requires = "session")]
    port: Option<u16>,
    /// Only print the link, without starting a browser.
    #[arg(long, requires = "session")]
    no_open: bool,
    /// Print the output of the preview's servers.
    #[arg(long, requires = "session", conflicts_with_all = ["port", "no_open", "stop"])]
    logs: bool,
    /// With --logs, keep printing new output.
    #[arg(short = 'f', long, requires = "logs")]
    follow: bool,
    /// Stop the session's previews, which discards their data. With --base, stop only that one.
    #[arg(long, requires = "session", conflicts_with_all = ["port", "no_open"])]
    stop: bool,
    /// Limit the list to this project.
    #[arg(long, conflicts_with = "session", add = complete::projects())]
    project: Option<String>,
}

pub(crate) async fn run(app: &App, args: PreviewArgs) -> Result<ExitCode> {
    let Some(session) = args.session.clone() else {
        let request = ListPreviewsRequest { project: args.project.unwrap_or_default(), ..Default::default() };
        view::preview::print_list(app.output(), &list(app, request).await?)?;
        return OK;
    };
    if !args.logs && !args.stop {
        return Box::pin(serve(app, session, &args)).await;
    }
    let mut found = list(app, ListPreviewsRequest { session: session.clone(), ..Default::default() }).await?;
    found.retain(|preview| preview.is_base == args.base || (args.stop && !args.base));
    if args.stop {
        found.retain(|preview| preview.preview_state() != PreviewState::Failed);
        stop(app, &found).await?;
        view::preview::print_stopped(app.output(), &session, &found)?;
        return OK;
    }
    let preview = found.pop().ok_or_else(|| {
        Failure::new(Exit::NotFound, format!("the preview of {session} has no log"))
            .cause("it is not running")
            .advise(format!("stratavore preview {session}{}", if args.base { " --base" } else { "" }))
    })?;
    let runner = Some(preview.runner);
    let logs =
        LogsArgs { runner, runner_flag: None, follow: args.follow, tail: None, previous: None, since: None };
    Box::pin(super::logs::run(app, logs)).await
}

async fn list(app: &App, request: ListPreviewsRequest) -> Result<Vec<Preview>> {
    let call = async |channel| client::sessions(channel).list_previews(request.clone()).await;
    Ok(Box::pin(app.client()?.read("list the previews", call)).await?.previews)
}

/// A preview has nothing to save, so it gets no grace period.
pub(super) async fn stop(app: &App, previews: &[Preview]) -> Result<()> {
    if previews.is_empty() {
        return Ok(());
    }
    let call = async |channel, request_id| {
        let runners = previews.iter().map(|preview| preview.runner.clone()).collect();
        let request = KillRunnersRequest { request_id, runners, force: true, ..Default::default() };
        client::runners(channel).kill_runners(request).await
    };
    Box::pin(app.client()?.mutate("stop the preview", None, call)).await.map(drop)
}

/// Serves the preview until the user interrupts the command.
async fn serve(app: &App, session: String, args: &PreviewArgs) -> Result<ExitCode> {
    let client = app.client()?;
    let listener = Listener::bind(args.port).await?;
    listener.check_exclusive()?;
    // This reports a refusal in the terminal, and lets the application start while the browser does.
    let request = OpenPreviewRequest { session, base: args.base, restart: true };
    let preview = previews::open(client, request).await?;
    let session = preview.session_id.parse().map_err(|_| {
        Failure::new(Exit::Generic, "cannot open the preview")
            .cause("the node's answer has no valid session id")
    })?;
    let target = Target { session, base: args.base };
    let previews = Previews::default();
    let new_link = || {
        let link = show_link(app, "Preview", previews.new_link(target, listener.port, None))?;
        view::print_message(
            "Safari before macOS 26 cannot find this address; there, paste it into Chrome or Firefox",
        );
        Ok(link)
    };
    listener
        .serve(!args.no_open, new_link, |stream, peer| handle_connection(client, &previews, stream, peer))
        .await
}

async fn handle_connection(client: &Client, previews: &Previews, stream: TcpStream, peer: Peer) {
    let peer = &peer;
    let service = service_fn(move |request: http::Request<Incoming>| async move {
        let (parts, body) = request.into_parts();
        Ok::<_, Infallible>(previews.serve(client, peer, parts, body).await)
    });
    let mut builder = hyper::server::conn::http1::Builder::new();
    builder.timer(TokioTimer::new());
    builder.serve_connection(TokioIo::new(stream), service).with_upgrades().await.ok();
}
