//! Middleware that names the cluster's nodes in each response to a person, so that a login follows them as they are replaced.

use std::task::{Context, Poll};

use futures::future::BoxFuture;
use http::HeaderValue;
use stratavore_model::{Actor, State};
use stratavore_raft::Handle;
use tonic::body::Body;
use tower::Service;

/// Keeps the header well below the limits of clients.
const ADDRESSES_MAX: usize = 16;

#[derive(Clone)]
pub(super) struct WithNodeAddresses<S> {
    pub(super) inner: S,
    pub(super) raft: Handle,
}

fn header_value(state: &State) -> Option<HeaderValue> {
    let addresses = state.nodes().filter(|node| !node.removed).map(|node| node.addresses.grpc.as_str());
    Vec::from_iter(addresses.take(ADDRESSES_MAX)).join(",").try_into().ok()
}

impl<S> Service<http::Request<Body>> for WithNodeAddresses<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<S::Response, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let is_person =
            super::caller(request.extensions()).is_ok_and(|peer| matches!(peer.actor, Actor::User(_)));
        let addresses = is_person.then(|| self.raft.read(header_value)).flatten();
        let response = self.inner.call(request);
        Box::pin(async move {
            let mut response = response.await?;
            if let Some(addresses) = addresses {
                response.headers_mut().insert(stratavore_proto::NODES_HEADER, addresses);
            }
            Ok(response)
        })
    }
}
