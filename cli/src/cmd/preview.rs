//! `stratavore preview`: starts a session's application in a sandbox, and serves it to a browser under `*.localhost`.

use std::convert::Infallible;
use std::process::ExitCode;

use clap::Args;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use stratavore_preview::Target;
use stratavore_proto::v1::OpenPreviewRequest;
use tokio::net::TcpStream;

use super::ui::listener::{Listener, Peer};
use super::ui::previews::{self, Previews};
use super::ui::show_link;
use crate::app::App;
use crate::client::Client;
use crate::complete;
use crate::errors::{Exit, Failure, Result};

#[derive(Debug, Clone, Args)]
pub(crate) struct PreviewArgs {
    /// Name, id or unique id prefix.
    #[arg(value_name = "SESSION", add = complete::sessions())]
    session: String,
    /// Run the application without the session's changes, for comparison.
    #[arg(long)]
    base: bool,
    /// The port on this machine (default: any free one).
    #[arg(long)]
    port: Option<u16>,
    /// Only print the link, without starting a browser.
    #[arg(long)]
    no_open: bool,
}

/// Serves the preview until the user interrupts the command.
pub(crate) async fn run(app: &App, args: PreviewArgs) -> Result<ExitCode> {
    let client = app.client()?;
    let listener = Listener::bind(args.port).await?;
    listener.check_exclusive()?;
    // This reports a refusal in the terminal, and lets the application start while the browser does.
    let request = OpenPreviewRequest { session: args.session, base: args.base, restart: true };
    let preview = previews::open(client, request).await?;
    let session = preview.session_id.parse().map_err(|_| {
        Failure::new(Exit::Generic, "cannot open the preview")
            .cause("the node's answer has no valid session id")
    })?;
    let target = Target { session, base: args.base };
    let previews = Previews::default();
    let new_link = || show_link(app, "Preview", previews.new_link(target, listener.port, None));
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
