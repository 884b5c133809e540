//! Middleware in front of every service of the API port: requires a known caller, and gives a call to an unknown method an answer that
//! says so.

use std::task::{Context, Poll};

use futures::future::BoxFuture;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::{Layer, Service};

use crate::api::error::ApiError;
use crate::identity::admission::Peer;
use crate::listen::stream::ConnectionInfo;

/// Who has called, as the connection has proved.
///
/// # Errors
/// The connection brought no identity.
pub(crate) fn caller(extensions: &http::Extensions) -> Result<&Peer, ApiError> {
    let connection = extensions.get::<ConnectionInfo>();
    let peer = connection.and_then(|connection| connection.peer.as_ref());
    peer.ok_or_else(|| ApiError::Unauthenticated("the connection carries no identity".to_owned()))
}

/// Puts [`Guard`] in front of every service.
#[derive(Debug, Clone, Copy)]
pub(super) struct GuardLayer;

impl<S> Layer<S> for GuardLayer {
    type Service = Guard<S>;

    fn layer(&self, inner: S) -> Guard<S> {
        Guard { inner }
    }
}

#[derive(Debug, Clone)]
pub(super) struct Guard<S> {
    inner: S,
}

impl<S> Service<http::Request<Body>> for Guard<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>>,
    S::Future: Send + 'static,
    S::Error: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<S::Response, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        if let Err(error) = caller(request.extensions()).and_then(Peer::may_probe) {
            return Box::pin(std::future::ready(Ok(Status::from(error).into_http())));
        }
        let uri = request.uri().clone();
        let answer = self.inner.call(request);
        Box::pin(async move {
            let answer = answer.await?;
            Ok(if is_unknown(&answer) { no_method(uri.path()).into_http() } else { answer })
        })
    }
}

/// Whether this is tonic's answer for an unknown method: a code without a message. Our own refusals say what to do.
fn is_unknown(answer: &http::Response<Body>) -> bool {
    let says = |name: &str| answer.headers().get(name);
    let code = says("grpc-status").and_then(|code| code.to_str().ok()?.parse().ok());
    code.is_some_and(|code| Code::from_i32(code) == Code::Unimplemented) && says("grpc-message").is_none()
}

fn no_method(path: &str) -> Status {
    ApiError::NoMethod(format!("{} is not a method of this node", path.escape_debug())).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(path: &str, actor: Option<&str>) -> http::Request<Body> {
        let peer = actor.map(|actor| Peer { actor: actor.parse().unwrap(), spki: [0; 32] });
        let mut request = http::Request::new(Body::empty());
        *request.uri_mut() = path.parse().unwrap();
        request.extensions_mut().insert(ConnectionInfo { peer, address: ([127, 0, 0, 1], 1).into() });
        request
    }

    /// The code and message that a call gets from services that have no method at all.
    async fn refusal(request: http::Request<Body>) -> (Code, String) {
        let services = tonic::service::Routes::builder().routes().prepare();
        let answer = GuardLayer.layer(services).call(request).await.unwrap();
        let status = Status::from_header_map(answer.headers()).unwrap();
        (status.code(), status.message().to_owned())
    }

    #[tokio::test]
    async fn strangers_hosts_and_unknown_methods_are_told() {
        let path = "/stratavore.v1.RunnerService/Nope";
        let (code, said) = refusal(request(path, None)).await;
        assert!(code == Code::Unauthenticated && said.contains("no identity"), "{code} {said}");
        let (code, said) = refusal(request(path, Some("host/0123456789"))).await;
        assert!(code == Code::PermissionDenied && said.contains("may not use the API"), "{code} {said}");
        let (code, said) = refusal(request(path, Some("user/alice"))).await;
        assert!(code == Code::Unimplemented && said.contains("Nope is not a method"), "{code} {said}");
    }
}
