//! Implements the API's gRPC services. Each gRPC method passes its request to the [`Api`] method of the same name. The list of
//! methods is generated from the .proto files, so a new method needs no change here.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use stratavore_proto::v1;
use stratavore_proto::v1::peer_service_server::PeerServiceServer;
use tokio_stream::{Stream, StreamExt};
use tonic::service::{Routes, RoutesBuilder};
use tonic::{Request, Response, Status, Streaming};

use crate::api::{Api, ResponseStream};
use crate::grpc::guard::caller;
use crate::grpc::peer_service::PeerServiceImpl;
use crate::limits::REQUEST_BYTES_MAX;

/// Wraps [`Api`] to implement the generated gRPC service traits.
#[derive(Clone)]
struct GrpcApi(Arc<Api>);

/// A stream of responses whose errors are converted to gRPC statuses.
struct GrpcStream<T>(ResponseStream<T>);

impl<T> Stream for GrpcStream<T> {
    type Item = Result<T, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Pin::new(&mut self.0).poll_next(cx).map(|item| item.map(|result| result.map_err(Status::from)))
    }
}

/// Implements every service for [`GrpcApi`], and generates `SERVICES` and `add_services`.
macro_rules! services {
    ($($module:ident::$service:ident in $server:ident
        unary { $($method:ident($request:ident) -> $response:ident,)* }
        streaming { $($streaming_method:ident($streaming_request:ident) -> $item:ident as $stream:ident,)* }
        duplex { $($duplex_method:ident($duplex_request:ident) -> $duplex_response:ident as $duplex:ident,)* }
    )*) => {
        $(#[tonic::async_trait]
        impl v1::$module::$service for GrpcApi {
            $(async fn $method(&self, request: Request<v1::$request>) -> Result<Response<v1::$response>, Status> {
                let actor = self.0.authorize(caller(request.extensions())?, stringify!($method)).await?;
                Ok(Response::new(self.0.$method(actor, request.into_inner()).await?))
            })*

            $(type $stream = GrpcStream<v1::$item>;

            async fn $streaming_method(&self, request: Request<v1::$streaming_request>) -> Result<Response<Self::$stream>, Status> {
                let actor = self.0.authorize(caller(request.extensions())?, stringify!($streaming_method)).await?;
                Ok(Response::new(GrpcStream(self.0.$streaming_method(actor, request.into_inner()).await?)))
            })*

            $(type $duplex = GrpcStream<v1::$duplex_response>;

            async fn $duplex_method(&self, request: Request<Streaming<v1::$duplex_request>>) -> Result<Response<Self::$duplex>, Status> {
                let actor = self.0.authorize(caller(request.extensions())?, stringify!($duplex_method)).await?;
                // End the request stream at its first error, such as a broken connection.
                let requests = request.into_inner().map_while(Result::ok);
                Ok(Response::new(GrpcStream(self.0.$duplex_method(actor, requests).await?)))
            })*
        })*

        /// The service names for which `grpc.health.v1` reports a status.
        const SERVICES: &[&str] = &[$(v1::$module::SERVICE_NAME,)*];

        fn add_services(routes: &mut RoutesBuilder, api: &GrpcApi) {
            $(routes.add_service(v1::$module::$server::new(api.clone()).max_decoding_message_size(REQUEST_BYTES_MAX));)*
        }
    };
}

// Invokes the macro above with the generated list of services and their methods.
stratavore_proto::api_services!(services);

/// Builds all services of the API port: the API itself, the service that other nodes call, health checks and reflection.
pub(crate) async fn routes(api: Arc<Api>, peer_service: PeerServiceImpl) -> Routes {
    let mut routes = Routes::builder();
    // Runners can call the API too. Their hosts forward those calls to `api.sessions`, which needs a reference back to `api`
    // to answer them.
    api.sessions.runner_api.get_or_init(|| Arc::<Api>::downgrade(&api));
    add_services(&mut routes, &GrpcApi(api));
    routes.add_service(
        PeerServiceServer::new(peer_service).max_decoding_message_size(crate::sessions::MESSAGE_BYTES_MAX),
    );
    let (reporter, health) = tonic_health::server::health_reporter();
    // The empty name stands for the server as a whole.
    reporter.set_service_status("", tonic_health::ServingStatus::Serving).await;
    for service in SERVICES {
        reporter.set_service_status(service, tonic_health::ServingStatus::Serving).await;
    }
    routes.add_service(health);
    let reflection_builder = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(stratavore_proto::DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    // Serve both versions of the reflection protocol, because old clients such as grpcurl 1.8 support only v1alpha.
    match (reflection_builder().build_v1(), reflection_builder().build_v1alpha()) {
        (Ok(v1), Ok(v1alpha)) => {
            routes.add_service(v1);
            routes.add_service(v1alpha);
        }
        (Err(error), _) | (_, Err(error)) => tracing::error!(%error, "reflection is not available"),
    }
    routes.routes()
}
