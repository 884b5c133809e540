//! Accepts git's connections, and finds out which repository each request is for.

use std::io;
use std::sync::{Arc, OnceLock};

use http::{Method, Request, Response};
use hyper::body::Incoming;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::lfs;
use super::remote::Origin;
use crate::egress::admission::Purpose;
use crate::egress::http_proxy::serve_requests;
use crate::egress::rules::Target;
use crate::egress::{Body, Egress, Refusal};

enum Tunnel {
    /// To the server of a remote, in whose place the proxy answers.
    Decrypted(Origin),
    /// Git keeps its proxy when a server sends it on to another.
    Plain(Target, TcpStream),
}

impl Egress {
    /// Serves one connection to [`super::PORT`].
    pub(crate) async fn serve_git(self: Arc<Self>, stream: TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let tunnel = Arc::new(OnceLock::new());
        let shared_tunnel = Arc::clone(&tunnel);
        let egress = Arc::clone(&self);
        let answer = move |request| Arc::clone(&egress).answer_as_proxy(request, Arc::clone(&shared_tunnel));
        let (stream, early) = serve_requests(stream, answer).await?;
        match (Arc::into_inner(tunnel).and_then(OnceLock::into_inner), &self.git().certificate) {
            (Some(Tunnel::Decrypted(origin)), Some(certificate)) => {
                let acceptor = tokio_rustls::TlsAcceptor::from(Arc::clone(&certificate.server));
                let stream = Box::new(Box::pin(acceptor.accept(stream)).await?);
                let answer = move |request| Arc::clone(&self).answer_as_server(origin.clone(), request);
                serve_requests(stream, answer).await?.0.shutdown().await
            }
            (Some(Tunnel::Plain(target, server)), _) => self.tunnel(&target, (stream, early), server).await,
            _ => Ok(()),
        }
    }

    async fn answer_as_proxy(
        self: Arc<Self>,
        mut request: Request<Incoming>,
        tunnel: Arc<OnceLock<Tunnel>>,
    ) -> Response<Body> {
        if request.method() == Method::CONNECT {
            let opened = Box::pin(self.open_git_tunnel(request.uri())).await;
            return opened
                .map(|opened| tunnel.set(opened))
                .map_or_else(|refusal| refusal.to_response(), |_| Response::default());
        }
        match Origin::of(request.uri()).or_else(|| self.undo_rewrite(request.uri_mut())) {
            Some(origin) => Box::pin(self.answer_as_server(origin, request)).await,
            None => Box::pin(self.transfer_lfs_object(request))
                .await
                .unwrap_or_else(|refusal| lfs::to_response(&refusal)),
        }
    }

    async fn open_git_tunnel(&self, uri: &http::Uri) -> Result<Tunnel, Refusal> {
        let origin = Origin { scheme: "https", target: Target::of(uri).ok_or(Refusal::Malformed)? };
        if self.git().remotes.iter().any(|remote| remote.origin == origin) {
            return Ok(Tunnel::Decrypted(origin));
        }
        let target = origin.target;
        let server = self
            .connect(&target, Purpose::Tunnel)
            .await
            .inspect_err(|refusal| self.record(&target, refusal))?;
        Ok(Tunnel::Plain(target, server))
    }

    /// For a remote on the host's loopback interface, whose requests come to `/remote/N/PATH`.
    fn undo_rewrite(&self, uri: &mut http::Uri) -> Option<Origin> {
        let (number, rest) = uri.path_and_query()?.as_str().strip_prefix("/remote/")?.split_once('/')?;
        let remote = self.git().remotes.get(number.parse::<usize>().ok()?)?;
        *uri = format!("/{rest}").parse().ok()?;
        Some(remote.origin.clone())
    }

    async fn answer_as_server(self: Arc<Self>, origin: Origin, request: Request<Incoming>) -> Response<Body> {
        let path = request.uri().path().to_owned();
        let remotes = self.git().remotes.iter().filter(|remote| remote.origin == origin);
        // One repository can lie below another.
        let own = remotes
            .filter_map(|remote| Some((remote, remote.call_in(&path)?)))
            .min_by_key(|(_, call)| call.len());
        let result = match own {
            Some((remote, call)) => Box::pin(self.relay_with_token(remote, call, request)).await,
            None => Box::pin(self.relay_without_token(&origin, request)).await,
        };
        result.unwrap_or_else(|refusal| {
            self.record(&origin.target, &refusal);
            if path.contains(lfs::PREFIX) { lfs::to_response(&refusal) } else { refusal.to_response() }
        })
    }
}
