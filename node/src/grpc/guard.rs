//! Middleware in front of every gRPC service of the node's public API. It refuses callers that are not allowed to use the API at
//! all, and adds an explanation to the error for an unknown method.

use std::task::{Context, Poll};

use futures::future::BoxFuture;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::{Layer, Service};

use crate::error::ApiError;
use crate::identity::admission::Peer;
use crate::listen::stream::ConnectionInfo;

/// Returns the identity that the caller proved in the TLS handshake.
///
/// # Errors
/// Fails if the connection has no client certificate.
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
        // Only users and nodes are allowed to use this API. Hosts also have certificates, and are refused here. The permission
        // for a particular method is checked later.
        if let Err(error) = caller(request.extensions()).and_then(Peer::check_api_access) {
            return Box::pin(std::future::ready(Ok(Status::from(error).into_http())));
        }
        let uri = request.uri().clone();
        let response = self.inner.call(request);
        Box::pin(async move {
            let response = response.await?;
            let is_unknown = is_unknown_method(&response);
            Ok(if is_unknown { unknown_method_status(uri.path()).into_http() } else { response })
        })
    }
}

/// Whether this is tonic's response for an unknown method, which has a code but no message. The API's own errors always
/// have a message.
fn is_unknown_method(response: &http::Response<Body>) -> bool {
    let header = |name: &str| response.headers().get(name);
    let code = header("grpc-status").and_then(|code| code.to_str().ok()?.parse().ok());
    code.is_some_and(|code| Code::from_i32(code) == Code::Unimplemented) && header("grpc-message").is_none()
}

fn unknown_method_status(path: &str) -> Status {
    ApiError::UnknownMethod(format!("{} is not a method of this node", path.escape_debug())).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a request whose connection has the identity `actor`, or no identity.
    fn request(path: &str, actor: Option<&str>) -> http::Request<Body> {
        let peer = actor.map(|actor| Peer { actor: actor.parse().unwrap(), spki: [0; 32] });
        let mut request = http::Request::new(Body::empty());
        *request.uri_mut() = path.parse().unwrap();
        request.extensions_mut().insert(ConnectionInfo { peer, address: ([127, 0, 0, 1], 1).into() });
        request
    }

    /// Sends the request through the guard to a server without any methods, and returns the status code and message.
    async fn send_through_guard(request: http::Request<Body>) -> (Code, String) {
        let services = tonic::service::Routes::builder().routes().prepare();
        let response = GuardLayer.layer(services).call(request).await.unwrap();
        let status = Status::from_header_map(response.headers()).unwrap();
        (status.code(), status.message().to_owned())
    }

    #[tokio::test]
    async fn errors_are_explained_for_an_anonymous_caller_a_host_and_an_unknown_method() {
        let path = "/stratavore.v1.RunnerService/Nope";
        let (code, message) = send_through_guard(request(path, None)).await;
        assert!(code == Code::Unauthenticated && message.contains("no identity"), "{code} {message}");
        let (code, message) = send_through_guard(request(path, Some("host/0123456789"))).await;
        assert!(
            code == Code::PermissionDenied && message.contains("may not use the API"),
            "{code} {message}"
        );
        let (code, message) = send_through_guard(request(path, Some("user/alice"))).await;
        assert!(code == Code::Unimplemented && message.contains("Nope is not a method"), "{code} {message}");
    }
}
