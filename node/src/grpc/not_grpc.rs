//! A client with a certificate and HTTP/2 may speak gRPC or REST: only each request says which.

use std::task::{Context, Poll};

use futures::FutureExt;
use futures::future::{BoxFuture, Either};
use tonic::body::Body;
use tower::Service;

use crate::web::{self, Web};

/// Hands what is not gRPC to the HTTP server.
#[derive(Debug, Clone)]
pub(super) struct NotGrpc<S> {
    pub(super) grpc: S,
    pub(super) web: Web,
}

impl<S> Service<http::Request<Body>> for NotGrpc<S>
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
        let peer = super::caller(request.extensions()).ok().cloned();
        let answer = self.web.clone().answer_certified(request.map(axum::body::Body::new), peer);
        Either::Right(answer.map(|answer| Ok(answer.map(Body::new))).boxed())
    }
}
