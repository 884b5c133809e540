//! The `forward` command, which forwards a loopback port on this machine to a port on the host where a coding-agent session runs.
//! Each connection goes through its own *tunnel*, a byte stream through the cluster.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::ExitCode;

use clap::Args;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use serde::Serialize;
use stratavore_proto::v1::tunnel_open::Purpose;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};

use crate::app::App;
use crate::errors::Result;
use crate::session::{self, failed_to, tunnel};
use crate::{complete, view};

/// The most connections that are forwarded at once; further ones wait to be accepted. The number of streams to a host is limited,
/// and each forwarded connection takes one. Some streams must remain for users who attach their terminal to a session on that host.
const CONNECTIONS_MAX: usize = 64;

#[derive(Debug, Clone, Args)]
pub(crate) struct ForwardArgs {
    /// Name, id or unique id prefix.
    #[arg(value_name = "SESSION", add = complete::sessions())]
    session: String,
    /// PORT is one on which the session listens (default: the port assigned to the session, which it sees as $PORT). LOCAL is on
    /// this machine (default: the same number as PORT, if it is free).
    #[arg(value_name = "[LOCAL:]PORT", value_parser = parse_ports)]
    ports: Option<(Option<u16>, u16)>,
}

#[derive(Debug, Serialize)]
struct ForwardJson<'a> {
    session: &'a str,
    /// Where this machine listens.
    address: SocketAddr,
    /// The port on the session's host.
    port: u16,
}

/// Parses `[LOCAL:]PORT` into the local port, if given, and the port on the host.
fn parse_ports(text: &str) -> std::result::Result<(Option<u16>, u16), String> {
    let port = |text: &str| {
        text.parse().map_err(|_| format!("{text:?} is not a port: 3000 or 8080:3000 is expected"))
    };
    match text.split_once(':') {
        Some((local, remote)) => Ok((Some(port(local)?), port(remote)?)),
        None => Ok((None, port(text)?)),
    }
}

/// Forwards connections until the user interrupts the command. The session is looked up for each connection, because it might
/// have moved to another host.
pub(crate) async fn run(app: &App, args: ForwardArgs) -> Result<ExitCode> {
    let session = session::get(app, &args.session).await?;
    let (local, requested_port) = args.ports.map_or((None, None), |(local, port)| (local, Some(port)));
    // The default is the port that the session was given in its environment variable PORT. The session's host reports it.
    let port =
        requested_port.unwrap_or_else(|| session::latest_report(&session).port.try_into().unwrap_or(0));
    let listener = match TcpListener::bind((Ipv4Addr::LOCALHOST, local.unwrap_or(port))).await {
        Err(_) if local.is_none() => TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await,
        bound => bound,
    };
    let listener = listener.map_err(|error| {
        failed_to("listen on this machine")(error).advise("name another port: LOCAL:PORT")
    })?;
    let address = listener.local_addr()?;
    let message = format!("http://{address} forwards to port {port} of {}; Ctrl-C stops it", session.name);
    view::session::print_outcome(
        app.output(),
        "Forward",
        &message,
        ForwardJson { session: &session.id, address, port },
    )?;
    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => {
                let (stream, _) = accepted.map_err(failed_to("accept a connection"))?;
                connections.push(forward_connection(app, &session.id, requested_port, stream));
            }
            Some(ended) = connections.next() => ended.unwrap_or_else(|failure| failure.print()),
        }
    }
}

/// Copies bytes both ways between `stream` and a port on the host of the session `id`. If `port` is `None`, the session's $PORT
/// is used.
async fn forward_connection(app: &App, id: &str, port: Option<u16>, mut stream: TcpStream) -> Result<()> {
    let session = session::get(app, id).await?;
    let port = port.map_or_else(|| session::latest_report(&session).port, u32::from);
    let (sender, mut receiver) = tunnel::open(app, &session, Purpose::Port(port)).await?;
    stream.set_nodelay(true).ok();
    let (from_local, mut to_local) = stream.split();
    let copy_responses = async {
        while let Some(output) = receiver.next().await?
            && to_local.write_all(&output.data).await.is_ok()
        {}
        Ok(())
    };
    // The first branch matches only an error, so responses still flow after the local side has finished sending. `send_all`
    // reports the size of each chunk to a callback; passing `drop` ignores the sizes.
    tokio::select! {
        Err(_) = sender.send_all(from_local, drop) => Ok(()),
        result = copy_responses => result,
    }
}
