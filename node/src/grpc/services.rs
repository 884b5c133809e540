//! The API over gRPC: each method hands its request to the function of [`Api`] with the same name. The list of methods comes from the
//! .proto files, so a new one changes nothing here.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use stratavore_proto::v1;
use stratavore_proto::v1::peer_service_server::PeerServiceServer;
use tokio_stream::{Stream, StreamExt};
use tonic::service::{Routes, RoutesBuilder};
use tonic::{Request, Response, Status, Streaming};

use crate::api::{Answers, Api, REQUEST_BYTES_MAX};
use crate::grpc::guard::caller;
use crate::peer::service::Peers;

/// The API with the methods of gRPC.
#[derive(Clone)]
struct Grpc(Arc<Api>);

/// A stream of responses, with gRPC errors.
struct Statuses<T>(Answers<T>);

impl<T> Stream for Statuses<T> {
    type Item = Result<T, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Pin::new(&mut self.0).poll_next(cx).map(|item| item.map(|result| result.map_err(Status::from)))
    }
}

/// Implements every service for [`Grpc`], and generates `SERVICES` and `add_services`.
macro_rules! services {
    ($($module:ident::$service:ident in $server:ident
        unary { $($method:ident($request:ident) -> $response:ident,)* }
        streaming { $($many:ident($asked:ident) -> $item:ident as $stream:ident,)* }
        duplex { $($both:ident($up:ident) -> $down:ident as $duplex:ident,)* }
    )*) => {
        $(#[tonic::async_trait]
        impl v1::$module::$service for Grpc {
            $(async fn $method(&self, request: Request<v1::$request>) -> Result<Response<v1::$response>, Status> {
                let who = self.0.authorize(caller(request.extensions())?, stringify!($method)).await?;
                Ok(Response::new(self.0.$method(who, request.into_inner()).await?))
            })*

            $(type $stream = Statuses<v1::$item>;

            async fn $many(&self, request: Request<v1::$asked>) -> Result<Response<Self::$stream>, Status> {
                let who = self.0.authorize(caller(request.extensions())?, stringify!($many)).await?;
                Ok(Response::new(Statuses(self.0.$many(who, request.into_inner()).await?)))
            })*

            $(type $duplex = Statuses<v1::$down>;

            async fn $both(&self, request: Request<Streaming<v1::$up>>) -> Result<Response<Self::$duplex>, Status> {
                let who = self.0.authorize(caller(request.extensions())?, stringify!($both)).await?;
                // A client that is cut off sends no more.
                let requests = request.into_inner().map_while(Result::ok);
                Ok(Response::new(Statuses(self.0.$both(who, requests).await?)))
            })*
        })*

        /// What `grpc.health.v1` answers for, beside the whole server.
        const SERVICES: &[&str] = &[$(v1::$module::SERVICE_NAME,)*];

        fn add_services(routes: &mut RoutesBuilder, api: &Grpc) {
            $(routes.add_service(v1::$module::$server::new(api.clone()).max_decoding_message_size(REQUEST_BYTES_MAX));)*
        }
    };
}

stratavore_proto::api_services!(services);

/// All services of the API port.
pub(crate) async fn routes(api: Arc<Api>, peers: Peers) -> Routes {
    let mut routes = Routes::builder();
    api.sessions.api.get_or_init(|| Arc::downgrade(&api));
    add_services(&mut routes, &Grpc(api));
    routes.add_service(
        PeerServiceServer::new(peers).max_decoding_message_size(crate::sessions::MESSAGE_BYTES_MAX),
    );
    let (reporter, health) = tonic_health::server::health_reporter();
    reporter.set_service_status("", tonic_health::ServingStatus::Serving).await;
    for service in SERVICES {
        reporter.set_service_status(service, tonic_health::ServingStatus::Serving).await;
    }
    routes.add_service(health);
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(stratavore_proto::DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    // Old clients (grpcurl 1.8) know v1alpha only.
    match (reflection().build_v1(), reflection().build_v1alpha()) {
        (Ok(v1), Ok(v1alpha)) => {
            routes.add_service(v1);
            routes.add_service(v1alpha);
        }
        (Err(error), _) | (_, Err(error)) => tracing::error!(%error, "reflection is not available"),
    }
    routes.routes()
}
