//! Serves the sockets that listen inside a sandbox: the egress proxy, and bridges to the model proxy and to the host agent (rule X3 in
//! docs/internals/protocol.md). The warden holds the listening sockets themselves, so a connection is copied only once.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use stratavore_proto::access::Access;
use tokio::net::{TcpListener, TcpStream, UdpSocket, UnixListener, UnixStream};
use tokio::runtime::{Builder, Handle};
use tokio::sync::Semaphore;

use super::started::Control;
use super::wire::{self, Request};
use super::{SandboxContext, redirection};
use crate::egress::{ConnectInside, Egress, git, splice};

/// For each socket. Further connections wait.
const CONNECTIONS_MAX: usize = 512;
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Starts the one thread that serves them all.
pub(super) fn start_tasks(egress: &Arc<Egress>) -> io::Result<Handle> {
    let runtime = Builder::new_current_thread().max_blocking_threads(16).enable_all().build()?;
    let (handle, egress) = (runtime.handle().clone(), Arc::clone(egress));
    std::thread::Builder::new().spawn(move || runtime.block_on(egress.keep_reporting()))?;
    Ok(handle)
}

/// Call this within that thread's runtime.
pub(super) fn serve(
    listeners: [OwnedFd; 3],
    control: &Arc<Control>,
    egress: &Arc<Egress>,
    context: &SandboxContext,
    access_socket: String,
) -> io::Result<()> {
    listeners.iter().try_for_each(|listener| rustix::io::ioctl_fionbio(listener, true))?;
    let [proxy, model, access] = listeners;
    let model = TcpListener::from_std(model.into())?;
    let access = UnixListener::from_std(access.into())?;

    if egress.git().has_remotes() {
        let listener = wire::request_socket(&control.open_connection()?, &Request::Listen(git::PORT))?;
        spawn_server(listener, egress, Egress::serve_git)?;
    }
    let control = Arc::clone(control);
    let connect_inside: ConnectInside = Arc::new(move |port| {
        wire::request_socket(&control.open_connection()?, &Request::Connect(port)).map(Into::into)
    });
    spawn_server(proxy, egress, move |egress, stream| egress.serve(stream, Arc::clone(&connect_inside)))?;
    let proxy_dir = stratavore_proxy::Dir(context.data_dir.join(crate::data_dir::PROXY_DIR));
    tokio::spawn(async move {
        let bridge = |inside: TcpStream| {
            let port = proxy_dir.port();
            async move {
                let outside = TcpStream::connect((Ipv4Addr::LOCALHOST, port?)).await?;
                splice::both_ways(&inside, &outside, |_, _| {}).await
            }
        };
        accept_all(|| model.accept(), bridge).await;
    });
    tokio::spawn(async move {
        let bridge = |mut inside: UnixStream| {
            let address = Access::address(&access_socket);
            async move {
                tokio::io::copy_bidirectional(&mut inside, &mut UnixStream::connect(address).await?)
                    .await
                    .map(drop)
            }
        };
        accept_all(|| access.accept(), bridge).await;
    });
    Ok(())
}

/// Call this within that thread's runtime too.
pub(super) fn serve_redirection(sockets: redirection::Sockets, egress: &Arc<Egress>) -> io::Result<()> {
    rustix::io::ioctl_fionbio(&sockets.queries, true)?;
    tokio::spawn(
        Arc::clone(egress).serve_names(UdpSocket::from_std(sockets.queries.into())?, sockets.clients),
    );
    spawn_server(sockets.connections, egress, Egress::serve_redirected)
}

fn spawn_server<Serving: Future<Output = io::Result<()>> + Send + 'static>(
    listener: OwnedFd,
    egress: &Arc<Egress>,
    serve: impl Fn(Arc<Egress>, TcpStream) -> Serving + Send + Sync + 'static,
) -> io::Result<()> {
    rustix::io::ioctl_fionbio(&listener, true)?;
    let listener = TcpListener::from_std(listener.into())?;
    let egress = Arc::clone(egress);
    tokio::spawn(async move {
        accept_all(|| listener.accept(), |stream| Box::pin(serve(Arc::clone(&egress), stream))).await
    });
    Ok(())
}

async fn accept_all<Stream, Address, Accepting, Serving>(
    accept: impl Fn() -> Accepting,
    serve: impl Fn(Stream) -> Serving,
) where
    Accepting: Future<Output = io::Result<(Stream, Address)>>,
    Serving: Future<Output = io::Result<()>> + Send + 'static,
{
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
        let Some(serving) = accept().await.ok().map(|(stream, _)| serve(stream)) else {
            tokio::time::sleep(RETRY_DELAY).await;
            continue;
        };
        tokio::spawn(async move {
            serving.await.ok();
            drop(permit);
        });
    }
}
