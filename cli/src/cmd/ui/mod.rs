//! `stratavore ui`: opens the cluster's web page in a browser. The browser has no client certificate, so this command runs a
//! proxy on 127.0.0.1 that forwards the browser's requests with the user's certificate.

mod gate;
pub(super) mod listener;
mod phone;
pub(super) mod previews;
mod proxy;

use std::io::{BufRead, IsTerminal};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use rustix::event::{PollFd, PollFlags, poll};
use serde::Serialize;
use stratavore_proto::v1::ListDevicesRequest;
use tokio::sync::mpsc;

use self::gate::Gate;
use self::listener::Listener;
use self::previews::Previews;
use self::proxy::Proxy;
use crate::app::App;
use crate::args::Output;
use crate::errors::Result;
use crate::view::json::{self, Object};
use crate::{client, view};

#[derive(Debug, Clone, Args)]
pub(crate) struct UiArgs {
    /// Show a QR code for logging in from a phone. The phone gets your roles. The code works only once.
    #[arg(long, conflicts_with_all = ["port", "no_open", "files"])]
    phone: bool,
    /// The name under which `stratavore users devices` lists that phone (default: phone).
    #[arg(long, requires = "phone")]
    name: Option<String>,
    /// The port on 127.0.0.1 (default: any free one).
    #[arg(long)]
    port: Option<u16>,
    /// Only print the link, without starting a browser.
    #[arg(long)]
    no_open: bool,
    /// Serve the web UI's HTML, scripts and styles from this directory, to test changes to them.
    #[arg(long, value_name = "DIR", hide = true)]
    files: Option<PathBuf>,
}

/// Runs the proxy until the user interrupts it.
pub(crate) async fn run(app: &App, args: UiArgs) -> Result<ExitCode> {
    if args.phone {
        return phone::run(app, args.name.as_deref().unwrap_or("phone")).await;
    }
    // Make a test call first, because it is easier to tell the user here than in a browser that the cluster is unreachable or
    // outdated. An `Unavailable` that comes from a node, not from a failed connection, means that the node has no quorum. That
    // counts as success, since the page is useful even without a quorum.
    let client = app.client()?;
    let test_call = async |channel| match client::users(channel).list_devices(ListDevicesRequest {}).await {
        Err(status) if client::is_from_node(&status) && status.code() == tonic::Code::Unavailable => {
            Ok(tonic::Response::new(()))
        }
        answer => answer.map(|answer| answer.map(drop)),
    };
    client.read("open the page", test_call).await?;
    let listener = Listener::bind(args.port).await?;
    let websocket_dialer = app.target()?.dialer()?.with_protocol(stratavore_certs::tls::ALPN_HTTP1);
    // The gate is the proxy's access control. It remembers the valid login links and the browsers that have logged in.
    let gate = Gate::new(listener.port);
    let previews = listener.check_exclusive().is_ok().then(Previews::default);
    let proxy = Proxy { client, websocket_dialer, gate, previews, files: args.files };
    let new_link = || show_link(app, "Page", proxy.gate.new_link());
    listener.serve(!args.no_open, new_link, |stream, peer| proxy.handle_connection(stream, peer)).await
}

#[derive(Debug, Serialize)]
struct PageJson<'a> {
    url: &'a str,
}

/// Prints a link with which one browser can log in, and returns it. `kind` names the JSON object.
pub(super) fn show_link(app: &App, kind: &'static str, url: String) -> Result<String> {
    match app.output() {
        Output::Table => view::print(&format!("{url}\n"))?,
        Output::Json => json::print_line(&Object::new(kind, PageJson { url: &url }))?,
    }
    Ok(url)
}

fn open_browser(link: &str) {
    if !crate::browser::open(link) {
        view::print_message(
            "there is no graphical display; to open the link on another machine, run `ssh -L PORT:127.0.0.1:PORT THIS_HOST` \
             there, with the link's port as PORT",
        );
    }
}

/// Returns a channel that receives one message for each line on stdin.
fn stdin_lines() -> mpsc::Receiver<()> {
    let (sender, lines) = mpsc::channel(1);
    let read_lines = move || {
        let stdin = std::io::stdin();
        while poll(&mut [PollFd::new(&stdin, PollFlags::IN)], None).is_ok() {
            // A background job that reads from its terminal is stopped with SIGTTIN, so read only while in the foreground.
            let is_foreground =
                || rustix::termios::tcgetpgrp(&stdin).is_ok_and(|group| group == rustix::process::getpgrp());
            if stdin.is_terminal() && !is_foreground() {
                std::thread::sleep(Duration::from_millis(500));
            } else if !matches!(stdin.lock().skip_until(b'\n'), Ok(1..)) || sender.blocking_send(()).is_err()
            {
                return;
            }
        }
    };
    std::thread::Builder::new().spawn(read_lines).ok();
    lines
}
