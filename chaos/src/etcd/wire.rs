//! The few fields of etcd's gRPC API that the comparison needs, copied by hand from its `rpc.proto` (version 3).

use prost::Message;
use tonic::transport::Channel;
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

/// `etcdserverpb.PutRequest`.
#[derive(Clone, PartialEq, Message)]
pub struct PutRequest {
    /// Key.
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    /// Value.
    #[prost(bytes = "vec", tag = "2")]
    pub value: Vec<u8>,
}

/// `etcdserverpb.PutResponse`, whose fields are not needed.
#[derive(Clone, PartialEq, Message)]
pub struct PutResponse {}

/// `etcdserverpb.RangeRequest`, which is linearizable by default.
#[derive(Clone, PartialEq, Message)]
pub struct RangeRequest {
    /// First key.
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    /// End (exclusive); empty = only that key.
    #[prost(bytes = "vec", tag = "2")]
    pub range_end: Vec<u8>,
    /// Whether to omit the values.
    #[prost(bool, tag = "8")]
    pub keys_only: bool,
}

/// `etcdserverpb.RangeResponse`.
#[derive(Clone, PartialEq, Message)]
pub struct RangeResponse {
    /// The matching keys and values.
    #[prost(message, repeated, tag = "2")]
    pub kvs: Vec<KeyValue>,
}

/// `mvccpb.KeyValue`.
#[derive(Clone, PartialEq, Message)]
pub struct KeyValue {
    /// Key.
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    /// Value.
    #[prost(bytes = "vec", tag = "5")]
    pub value: Vec<u8>,
}

/// `etcdserverpb.StatusRequest`.
#[derive(Clone, PartialEq, Message)]
pub struct StatusRequest {}

/// `etcdserverpb.StatusResponse`.
#[derive(Clone, PartialEq, Message)]
pub struct StatusResponse {
    /// Identifies the responding member.
    #[prost(message, optional, tag = "1")]
    pub header: Option<Header>,
    /// The leader's member id; 0 = none.
    #[prost(uint64, tag = "4")]
    pub leader: u64,
}

/// `etcdserverpb.ResponseHeader`.
#[derive(Clone, PartialEq, Message)]
pub struct Header {
    /// The id of the responding member.
    #[prost(uint64, tag = "2")]
    pub member_id: u64,
}

/// `etcdserverpb.MoveLeaderRequest`.
#[derive(Clone, PartialEq, Message)]
pub struct MoveLeaderRequest {
    /// The id of the new leader.
    #[prost(uint64, tag = "1")]
    pub target: u64,
}

/// `etcdserverpb.MoveLeaderResponse`.
#[derive(Clone, PartialEq, Message)]
pub struct MoveLeaderResponse {}

/// A client that uses one connection.
#[derive(Clone, Debug)]
pub struct EtcdClient {
    grpc: tonic::client::Grpc<Channel>,
}

impl EtcdClient {
    /// Wraps an open connection.
    #[must_use]
    pub fn new(channel: Channel) -> Self {
        Self { grpc: tonic::client::Grpc::new(channel).max_decoding_message_size(usize::MAX) }
    }

    async fn call<Q, A>(&mut self, path: &'static str, request: Q) -> Result<A, Status>
    where
        Q: Message + Send + Sync + 'static,
        A: Message + Default + Send + Sync + 'static,
    {
        self.grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let path = http::uri::PathAndQuery::from_static(path);
        let codec = ProstCodec::<Q, A>::default();
        Ok(self.grpc.unary(Request::new(request), path, codec).await?.into_inner())
    }

    /// Writes one key.
    pub async fn put(&mut self, key: Vec<u8>, value: Vec<u8>) -> Result<(), Status> {
        let _: PutResponse = self.call("/etcdserverpb.KV/Put", PutRequest { key, value }).await?;
        Ok(())
    }

    /// Reads one key, linearizably.
    pub async fn get(&mut self, key: Vec<u8>) -> Result<RangeResponse, Status> {
        self.call("/etcdserverpb.KV/Range", RangeRequest { key, ..Default::default() }).await
    }

    /// Lists all keys that begin with `prefix`, without values. The read is linearizable.
    pub async fn keys(&mut self, prefix: &str) -> Result<Vec<Vec<u8>>, Status> {
        let mut range_end = prefix.as_bytes().to_vec();
        if let Some(last) = range_end.last_mut() {
            *last += 1;
        }
        let request = RangeRequest { key: prefix.into(), range_end, keys_only: true };
        let found: RangeResponse = self.call("/etcdserverpb.KV/Range", request).await?;
        Ok(found.kvs.into_iter().map(|kv| kv.key).collect())
    }

    /// Returns the ids of the responding member and of the member it considers the leader (0 = none).
    pub async fn status(&mut self) -> Result<(u64, u64), Status> {
        let status: StatusResponse = self.call("/etcdserverpb.Maintenance/Status", StatusRequest {}).await?;
        Ok((status.header.unwrap_or_default().member_id, status.leader))
    }

    /// Transfers leadership to `target`. This client must be connected to the leader.
    pub async fn move_leader(&mut self, target: u64) -> Result<(), Status> {
        let _: MoveLeaderResponse =
            self.call("/etcdserverpb.Maintenance/MoveLeader", MoveLeaderRequest { target }).await?;
        Ok(())
    }
}
