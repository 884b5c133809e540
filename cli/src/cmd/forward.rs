//! `forward`: a server of a session, on this machine's loopback.

use std::net::Ipv4Addr;
use std::process::ExitCode;

use clap::Args;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use stratavore_proto::v1::tunnel_open::Purpose;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};

use crate::app::App;
use crate::errors::Result;
use crate::session::{self, cannot, tunnel};
use crate::{complete, view};

/// More wait to be accepted: a host's streams are also those of its terminals.
const CONNECTIONS_MAX: usize = 64;

#[derive(Debug, Clone, Args)]
pub(crate) struct ForwardArgs {
    /// Name, id or unique id prefix.
    #[arg(value_name = "SESSION", add = complete::sessions())]
    session: String,
    /// The port on its host, by default its $PORT; here the same one if that is free, or LOCAL.
    #[arg(value_name = "[LOCAL:]PORT", value_parser = ports)]
    ports: Option<(Option<u16>, u16)>,
}

fn ports(text: &str) -> std::result::Result<(Option<u16>, u16), String> {
    let port =
        |text: &str| text.parse().map_err(|_| format!("{text:?} is no port: 3000 or 8080:3000 is expected"));
    match text.split_once(':') {
        Some((local, there)) => Ok((Some(port(local)?), port(there)?)),
        None => Ok((None, port(text)?)),
    }
}

/// Runs until it is interrupted. Each connection goes to where the session is then.
pub(crate) async fn run(app: &App, args: ForwardArgs) -> Result<ExitCode> {
    let session = session::get(app, &args.session).await?;
    let (local, typed) = args.ports.map_or((None, None), |(local, port)| (local, Some(port)));
    let port = typed.unwrap_or_else(|| session::summary(&session).port.try_into().unwrap_or(0));
    let listener = match TcpListener::bind((Ipv4Addr::LOCALHOST, local.unwrap_or(port))).await {
        Err(_) if local.is_none() => TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await,
        bound => bound,
    };
    let listener = listener
        .map_err(|error| cannot("listen on this machine")(error).next("name another port: LOCAL:PORT"))?;
    let address = listener.local_addr()?;
    let sentence = format!("http://{address} is port {port} of {}; Ctrl-C ends that", session.name);
    view::session::outcome(
        app.output(),
        "Forward",
        &sentence,
        serde_json::json!({"session": session.id, "address": address, "port": port}),
    )?;
    let mut open = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if open.len() < CONNECTIONS_MAX => {
                open.push(carry(app, &session.id, typed, accepted.map_err(cannot("accept a connection"))?.0));
            }
            Some(ended) = open.next() => ended.unwrap_or_else(|failure| failure.print()),
        }
    }
}

async fn carry(app: &App, id: &str, port: Option<u16>, mut stream: TcpStream) -> Result<()> {
    let session = session::get(app, id).await?;
    let port = port.map_or_else(|| session::summary(&session).port, u32::from);
    let (up, mut down) = tunnel::open(app, &session, Purpose::Port(port)).await?;
    stream.set_nodelay(true).ok();
    let (from, mut to) = stream.split();
    let answering = async {
        while let Some(output) = down.next().await?
            && to.write_all(&output.data).await.is_ok()
        {}
        Ok(())
    };
    tokio::select! {
        Err(_) = up.send_all(from, drop) => Ok(()),
        answered = answering => answered,
    }
}
