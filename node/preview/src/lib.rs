//! The reverse proxy between a browser and a preview, which is a session's application running in a sandbox.
//!
//! The node and the command line both use it. They find the [`Site`] from a request's host name, authenticate the visitor, and
//! call [`Proxy::serve`] with a [`Cluster`] that acts as that visitor.

mod guard;
mod headers;
pub mod page;
mod pool;
mod proxy;
mod servers;
mod site;
#[cfg(test)]
mod tests;
mod tunnel;

use futures::future::BoxFuture;
use stratavore_proto::v1::{OpenPreviewRequest, Preview};

pub use page::Problem;
pub use proxy::Proxy;
pub use site::{Cookie, ENTER_PATH, Site, Target, query_parameter, return_path, with_query};
pub use tunnel::{Endpoint, Tunnel};

pub type Body = http_body_util::combinators::UnsyncBoxBody<bytes::Bytes, std::io::Error>;
pub type Response = http::Response<Body>;

/// The calls that the proxy makes for one visitor.
pub trait Cluster {
    /// Starts the preview if necessary, and returns its state.
    fn open(&self, request: OpenPreviewRequest) -> impl Future<Output = Result<Preview, Problem>>;

    /// Opens one connection to a server of the application.
    fn connect(&self, endpoint: Endpoint) -> impl Future<Output = Result<Tunnel, Problem>>;

    /// Completes when the visitor's open requests and streams must end.
    fn access_ended(&self) -> BoxFuture<'static, ()>;
}
