//! The loopback port of `stratavore ui` and `stratavore preview`.

use std::cell::OnceCell;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::net::{TcpListener, TcpStream};

use super::{gate, open_browser, stdin_lines};
use crate::errors::{Exit, Failure, Result};
use crate::session::failed_to;
use crate::view;

/// The maximum number of HTTP connections; further ones wait to be accepted. A browser opens about six. A connection no longer
/// counts once it is upgraded to a WebSocket.
const CONNECTIONS_MAX: usize = 256;

/// The other end of a connection.
pub(crate) struct Peer {
    pub(super) address: SocketAddr,
    server_port: u16,
    is_another_user: OnceCell<bool>,
}

impl Peer {
    pub(super) fn is_another_user(&self) -> bool {
        *self
            .is_another_user
            .get_or_init(|| gate::is_from_another_user(self.address.port(), self.server_port))
    }
}

pub(crate) struct Listener {
    pub(crate) port: u16,
    ipv4: TcpListener,
    /// Browsers try `::1` first for `*.localhost`, so whoever holds the port there receives a preview's link and cookie.
    ipv6: std::io::Result<TcpListener>,
}

fn cannot_listen(cause: String) -> Failure {
    Failure::new(Exit::Conflict, "cannot listen on this machine").cause(cause).advise("choose another --port")
}

impl Listener {
    pub(crate) async fn bind(port: Option<u16>) -> Result<Self> {
        let ipv4 = TcpListener::bind((Ipv4Addr::LOCALHOST, port.unwrap_or(0))).await;
        let ipv4 = ipv4.map_err(|error| cannot_listen(error.to_string()))?;
        let port = ipv4.local_addr()?.port();
        Ok(Self { port, ipv4, ipv6: TcpListener::bind((Ipv6Addr::LOCALHOST, port)).await })
    }

    /// Fails if requests for `*.localhost` could reach another program.
    pub(crate) fn check_exclusive(&self) -> Result<()> {
        if self.ipv6.as_ref().is_err_and(|error| error.kind() == ErrorKind::AddrInUse) {
            return Err(cannot_listen(format!("another program uses [::1]:{}", self.port)));
        }
        Ok(())
    }

    async fn accept(&self) -> std::io::Result<(TcpStream, SocketAddr)> {
        let Ok(ipv6) = &self.ipv6 else { return self.ipv4.accept().await };
        tokio::select! {
            accepted = self.ipv4.accept() => accepted,
            accepted = ipv6.accept() => accepted,
        }
    }

    /// Serves connections until the user interrupts the command. `show_link` prints and returns a new one-time link.
    pub(crate) async fn serve<F: Future<Output = ()>>(
        &self,
        opens_browser: bool,
        show_link: impl Fn() -> Result<String>,
        handle_connection: impl Fn(TcpStream, Peer) -> F,
    ) -> Result<std::process::ExitCode> {
        let link = show_link()?;
        view::print_message(
            "the link works for one browser; Enter prints another link, and Ctrl-C stops serving the page",
        );
        if !gate::can_tell_users_apart() {
            view::print_message(
                "warning: this system does not say which user a browser belongs to, so whoever opens the link first is let in; \
                 on a shared machine use --no-open, which keeps the link out of the process list",
            );
        }
        if opens_browser {
            open_browser(&link);
        }
        let mut enter_presses = stdin_lines();
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = self.accept(), if connections.len() < CONNECTIONS_MAX => {
                    let (stream, address) = accepted.map_err(failed_to("accept a connection"))?;
                    stream.set_nodelay(true).ok();
                    let peer = Peer { address, server_port: self.port, is_another_user: OnceCell::new() };
                    connections.push(handle_connection(stream, peer));
                }
                Some(()) = connections.next() => {}
                Some(()) = enter_presses.recv() => drop(show_link()?),
            }
        }
    }
}
