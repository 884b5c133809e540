//! Dispatches an RPC by name to its function of [`Api`]. The list comes from the .proto files, so a new RPC changes nothing here.

use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use prost::Message;
use prost_reflect::MethodDescriptor;
use stratavore_proto::v1;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::api::error::ApiError;
use crate::api::{Answers, Api};
use crate::identity::admission::Peer;

/// Messages are encoded protobuf here: the common form of typed and dynamic messages.
pub(super) type Replies = BoxStream<'static, Result<Vec<u8>, ApiError>>;

pub(super) struct Call {
    pub(super) api: Arc<Api>,
    pub(super) peer: Peer,
    pub(super) first: Vec<u8>,
    /// Further messages, if the caller streams too.
    pub(super) more: mpsc::Receiver<Vec<u8>>,
}

fn decoded<T: Message + Default>(bytes: &[u8]) -> Result<T, ApiError> {
    T::decode(bytes).map_err(|error| ApiError::Internal(error.to_string()))
}

fn encoded<T: Message + 'static>(answers: Answers<T>) -> Replies {
    answers.map_ok(|answer| answer.encode_to_vec()).boxed()
}

/// A caller may leave the first message out of the URL, and send it like the others.
fn all<T: Message + Default + 'static>(
    first: Vec<u8>,
    more: mpsc::Receiver<Vec<u8>>,
) -> BoxStream<'static, T> {
    let all = stream::iter((!first.is_empty()).then_some(first)).chain(ReceiverStream::new(more));
    all.filter_map(|bytes| std::future::ready(decoded(&bytes).ok())).boxed()
}

macro_rules! services {
    ($($module:ident::$service:ident in $server:ident
        unary { $($method:ident($request:ident) -> $response:ident,)* }
        streaming { $($many:ident($asked:ident) -> $item:ident as $stream:ident,)* }
        duplex { $($both:ident($up:ident) -> $down:ident as $duplex:ident,)* }
    )*) => {
        /// The services of the API, by their full names.
        pub(super) const SERVICES: &[&str] = &[$(v1::$module::SERVICE_NAME,)*];

        fn by_function(name: &str, call: Call) -> BoxFuture<'static, Result<Replies, ApiError>> {
            let Call { api, peer, first, more } = call;
            match name {
                $($(stringify!($method) => Box::pin(async move {
                    let who = api.authorize(&peer, stringify!($method)).await?;
                    let answer = Box::pin(api.$method(who, decoded::<v1::$request>(&first)?)).await?;
                    Ok(stream::iter([Ok(answer.encode_to_vec())]).boxed())
                }),)*
                $(stringify!($many) => Box::pin(async move {
                    let who = api.authorize(&peer, stringify!($many)).await?;
                    Box::pin(api.$many(who, decoded::<v1::$asked>(&first)?)).await.map(encoded)
                }),)*
                $(stringify!($both) => Box::pin(async move {
                    let who = api.authorize(&peer, stringify!($both)).await?;
                    Box::pin(api.$both(who, all::<v1::$up>(first, more))).await.map(encoded)
                }),)*)*
                _ => Box::pin(std::future::ready(Err(ApiError::NoMethod(format!("{name} is not a method of this node"))))),
            }
        }
    };
}

stratavore_proto::api_services!(services);

/// `ListRunners` is `list_runners`.
pub(super) fn snake_case(name: &str) -> String {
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
    pub(super) fn start(self, rpc: &MethodDescriptor) -> BoxFuture<'static, Result<Replies, ApiError>> {
        by_function(&snake_case(rpc.name()), self)
    }
}

pub(super) async fn unary(
    api: Arc<Api>,
    peer: Peer,
    rpc: &MethodDescriptor,
    first: Vec<u8>,
) -> Result<Vec<u8>, ApiError> {
    let mut replies = Call { api, peer, first, more: mpsc::channel(1).1 }.start(rpc).await?;
    replies.next().await.ok_or_else(|| ApiError::Internal("a call had no answer".to_owned()))?
}
