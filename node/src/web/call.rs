//! Dispatches an HTTP request for an RPC to the [`Api`] method of the same name. The list of RPCs is generated from the .proto
//! files, so a new RPC needs no change here.

use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use prost::Message;
use prost_reflect::MethodDescriptor;
use stratavore_proto::v1;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::api::{Api, ResponseStream};
use crate::error::ApiError;
use crate::identity::admission::Peer;

/// A call's responses, encoded as protobuf. The bytes are the common format between [`Api`], which uses the generated message
/// types, and the JSON conversion, which uses the dynamic messages of `prost_reflect`.
pub(super) type EncodedResponses = BoxStream<'static, Result<Vec<u8>, ApiError>>;

/// One call of an RPC, ready to be dispatched.
pub(super) struct Call {
    pub(super) api: Arc<Api>,
    /// Who makes the call.
    pub(super) peer: Peer,
    /// The encoded request. If the client streams its requests, this is the first one.
    pub(super) first: Vec<u8>,
    /// The remaining requests, if the client streams them.
    pub(super) more: mpsc::Receiver<Vec<u8>>,
}

fn decode_request<T: Message + Default>(bytes: &[u8]) -> Result<T, ApiError> {
    T::decode(bytes).map_err(|error| ApiError::Internal(error.to_string()))
}

fn encode_responses<T: Message + 'static>(responses: ResponseStream<T>) -> EncodedResponses {
    responses.map_ok(|response| response.encode_to_vec()).boxed()
}

/// Builds the stream of the client's requests. An empty `first` is skipped: it means that the client sends all its requests
/// through `more`.
fn request_stream<T: Message + Default + 'static>(
    first: Vec<u8>,
    more: mpsc::Receiver<Vec<u8>>,
) -> BoxStream<'static, T> {
    let requests = stream::iter((!first.is_empty()).then_some(first)).chain(ReceiverStream::new(more));
    requests.filter_map(|bytes| std::future::ready(decode_request(&bytes).ok())).boxed()
}

// Defines `SERVICES` and `dispatch`. `api_services!` below invokes this macro with the list of all services and their RPCs.
// A `streaming` RPC streams its responses, and a `duplex` RPC streams both its requests and its responses.
macro_rules! services {
    ($($module:ident::$service:ident in $server:ident
        unary { $($method:ident($request:ident) -> $response:ident,)* }
        streaming { $($streaming_method:ident($streaming_request:ident) -> $item:ident as $stream:ident,)* }
        duplex { $($duplex_method:ident($duplex_request:ident) -> $duplex_response:ident as $duplex:ident,)* }
    )*) => {
        /// The services of the API, by their full names.
        pub(super) const SERVICES: &[&str] = &[$(v1::$module::SERVICE_NAME,)*];

        fn dispatch(name: &str, call: Call) -> BoxFuture<'static, Result<EncodedResponses, ApiError>> {
            let Call { api, peer, first, more } = call;
            match name {
                $($(stringify!($method) => Box::pin(async move {
                    let caller = api.authorize(&peer, stringify!($method)).await?;
                    let response = Box::pin(api.$method(caller, decode_request::<v1::$request>(&first)?)).await?;
                    Ok(stream::iter([Ok(response.encode_to_vec())]).boxed())
                }),)*
                $(stringify!($streaming_method) => Box::pin(async move {
                    let caller = api.authorize(&peer, stringify!($streaming_method)).await?;
                    Box::pin(api.$streaming_method(caller, decode_request::<v1::$streaming_request>(&first)?))
                        .await
                        .map(encode_responses)
                }),)*
                $(stringify!($duplex_method) => Box::pin(async move {
                    let caller = api.authorize(&peer, stringify!($duplex_method)).await?;
                    Box::pin(api.$duplex_method(caller, request_stream::<v1::$duplex_request>(first, more)))
                        .await
                        .map(encode_responses)
                }),)*)*
                _ => Box::pin(std::future::ready(Err(ApiError::UnknownMethod(format!("{name} is not a method of this node"))))),
            }
        }
    };
}

stratavore_proto::api_services!(services);

/// Converts a name such as `ListRunners` to `list_runners`.
pub(super) fn to_snake_case(name: &str) -> String {
    let mut snake = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !snake.is_empty() {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}

impl Call {
    pub(super) fn start(
        self,
        rpc: &MethodDescriptor,
    ) -> BoxFuture<'static, Result<EncodedResponses, ApiError>> {
        dispatch(&to_snake_case(rpc.name()), self)
    }
}

/// Calls an RPC that has one request and one response. Both are encoded as protobuf.
pub(super) async fn call_unary(
    api: Arc<Api>,
    peer: Peer,
    rpc: &MethodDescriptor,
    request: Vec<u8>,
) -> Result<Vec<u8>, ApiError> {
    // There are no further requests, so `more` is a channel whose sender is dropped.
    let mut responses = Call { api, peer, first: request, more: mpsc::channel(1).1 }.start(rpc).await?;
    responses.next().await.ok_or_else(|| ApiError::Internal("the call returned no response".to_owned()))?
}
