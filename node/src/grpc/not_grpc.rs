//! Separates gRPC requests from REST requests on the API port. A client that connects with a certificate over HTTP/2 can send
//! both kinds, so the choice is made for each request and not for the connection.

use std::task::{Context, Poll};

use futures::FutureExt;
use futures::future::{BoxFuture, Either};
use tonic::body::Body;
use tower::Service;

use crate::web::{self, Web};

/// Passes gRPC requests to `grpc`, and all others to `web`, which serves the REST API.
#[derive(Debug, Clone)]
pub(super) struct GrpcOrRest<S> {
    pub(super) grpc: S,
    pub(super) web: Web,
}

impl<S> Service<http::Request<Body>> for GrpcOrRest<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>>,
    S::Error: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<'static, Result<S::Response, S::Error>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.grpc.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        if web::is_grpc(request.headers()) {
            return Either::Left(self.grpc.call(request));
        }
        // The client's identity, taken from its certificate.
        let peer = super::caller(request.extensions()).ok().cloned();
        let response = self.web.clone().handle_on_grpc_connection(request.map(axum::body::Body::new), peer);
        Either::Right(response.map(|response| Ok(response.map(Body::new))).boxed())
    }
}
