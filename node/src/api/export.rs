//! Implements `stratavore cluster export`, which streams the whole replicated state at one Raft index as JSON, for reading and for
//! comparing nodes. Keys and other secrets are left out, so an export is not a backup.

use bytes::{BufMut, Bytes, BytesMut};
use data_encoding::HEXLOWER;
use serde_json::{Map, Value};
use stratavore_model::{Row, State, Table};
use stratavore_proto::v1::ExportStateResponse;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::api::error::ApiError;
use crate::api::{Api, ResponseStream, STREAM_QUEUE};
use crate::server::tasks::TaskKind;

/// The size of each streamed message: far below any client's limit, and large enough that few messages are needed.
const CHUNK_BYTES: usize = 256 * 1024;

/// Secret fields: the CA's private key, the hashes of tokens, and the environment variables of commands. The variables' names are still
/// exported.
const SECRETS: [&str; 3] = ["ca_key_der", "secret_sha256", "env"];

/// Secret fields that are exported with the text "left out" as their value. The export's `left_out` list does not repeat them, and so
/// stays as it was in the first release.
const MASKED: [&str; 4] = ["secret_value", "secret_url", "secret_token", "secret_key"];

/// Fields that hold bytes, which are exported in hexadecimal.
const BYTES: [&str; 6] = ["ca_cert_der", "spki", "nonce", "payload", "before", "head"];

type Item = Result<ExportStateResponse, ApiError>;

/// The state at one index.
struct Export {
    index: u64,
    /// A JSON object with the fields that precede the tables, such as the cluster's id.
    head: Value,
    rows: Vec<Row>,
}

impl Api {
    /// Starts an export of the state at Raft index `at`, or of the current state if `at` is 0.
    ///
    /// # Errors
    /// Fails if this node's state is at another index, or if the node cannot confirm with the leader that it is up to date.
    pub(super) async fn export(&self, at: u64) -> Result<ResponseStream<ExportStateResponse>, ApiError> {
        // The state at a given index is the same on all nodes, so an index that is already applied needs no confirmation.
        if at == 0 || at > *self.raft.applied().borrow() {
            self.raft.linearize().await?;
        }
        let (index, content) = self.raft.read_at(Export::of);
        if at != 0 && at != index {
            return Err(other_index(at, index));
        }
        let export = Export { index, ..content };
        let (out, stream) = mpsc::channel(STREAM_QUEUE);
        let stop = self.tasks.token().clone();
        self.tasks.spawn_infallible(TaskKind::Subscription, async move {
            tokio::select! {
                () = stop.cancelled() => {}
                () = send(export, &out) => {}
            }
        });
        Ok(ReceiverStream::new(stream))
    }
}

/// The error for a request for index `at` while the state is at `index`.
fn other_index(at: u64, index: u64) -> ApiError {
    let when =
        if at > index { "not applied yet" } else { "not the newest any more, and older states are not kept" };
    ApiError::OtherIndex(format!("index {at} is {when}: the state is at {index}"))
}

impl Export {
    /// Copies the state. The index is left at 0 for the caller to fill in.
    fn of(state: &State) -> Self {
        let cluster = state.cluster();
        let mut head = serde_json::json!({
            "cluster_id": cluster.map(|cluster| cluster.id.to_string()),
            "incarnation": state.incarnation(),
            "cluster_version": cluster.map(|cluster| cluster.version),
            "digest": HEXLOWER.encode(&state.digest()),
            "left_out": SECRETS,
        });
        head.sort_all_objects();
        Self { index: 0, head, rows: state.rows().collect() }
    }
}

async fn send(export: Export, out: &mpsc::Sender<Item>) {
    let mut writer = ChunkWriter { buffer: BytesMut::new(), index: export.index, out };
    // An error only means that the client has disconnected.
    drop(write(&export, &mut writer).await);
}

struct Disconnected;

async fn write(export: &Export, writer: &mut ChunkWriter<'_>) -> Result<(), Disconnected> {
    writer.put("{\"apiVersion\":\"stratavore.v1\",\"kind\":\"StateExport\"").await?;
    writer.put(&format!(",\"applied_index\":{}", export.index)).await?;
    if let Value::Object(head) = &export.head {
        for (key, value) in head {
            writer.put(&format!(",\n\"{key}\":{value}")).await?;
        }
    }
    writer.put(",\n\"tables\":{").await?;
    let mut rows = export.rows.iter().peekable();
    for (position, table) in Table::ALL.into_iter().enumerate() {
        let comma = if position == 0 { "" } else { "," };
        writer.put(&format!("{comma}\n\"{}\":[", table_name(table))).await?;
        let mut separator = "\n";
        // The rows are ordered by table.
        while let Some(row) = rows.next_if(|row| row.table() == table) {
            writer.put(separator).await?;
            writer.put(&readable(row).to_string()).await?;
            separator = ",\n";
        }
        writer.put("]").await?;
    }
    writer.put("}}\n").await?;
    writer.flush().await?;
    writer.send(Bytes::new()).await
}

const fn table_name(table: Table) -> &'static str {
    match table {
        Table::Cluster => "cluster",
        Table::Clock => "clock",
        Table::Node => "nodes",
        Table::User => "users",
        Table::Host => "hosts",
        Table::Channel => "channels",
        Table::Key => "keys",
        Table::Token => "tokens",
        Table::Project => "projects",
        Table::Runner => "runners",
        Table::Dedup => "requests",
        Table::Segment => "event_segments",
        Table::History => "history",
        Table::Session => "sessions",
        Table::Secret => "secrets",
        Table::Schedule => "schedules",
        Table::Spending => "spending",
        Table::Question => "questions",
        Table::Policy => "policies",
    }
}

/// Converts a row to JSON without the enclosing variant name and without secrets, and with bytes in hexadecimal.
fn readable(row: &Row) -> Value {
    let value = serde_json::to_value(row).unwrap_or_else(|error| Value::String(error.to_string()));
    let mut inner = match value {
        Value::Object(outer) => outer.into_iter().next().map_or(Value::Null, |(_, inner)| inner),
        other => other,
    };
    inner.sort_all_objects();
    redact(inner)
}

fn redact(value: Value) -> Value {
    match value {
        Value::Object(fields) => {
            Value::Object(fields.into_iter().filter_map(redact_field).collect::<Map<_, _>>())
        }
        Value::Array(items) => Value::Array(items.into_iter().map(redact).collect()),
        other => other,
    }
}

fn redact_field((key, value): (String, Value)) -> Option<(String, Value)> {
    let value = match key.as_str() {
        "env" => variable_names(&value),
        key if MASKED.contains(&key) => "left out".into(),
        key if SECRETS.contains(&key) => return None,
        key if BYTES.contains(&key) => hex(&value).unwrap_or_else(|| redact(value)),
        _ => redact(value),
    };
    Some((key, value))
}

/// Returns the names from a list of name-value pairs.
fn variable_names(pairs: &Value) -> Value {
    let pairs = pairs.as_array().into_iter().flatten();
    Value::Array(pairs.filter_map(|pair| pair.get(0).cloned()).collect())
}

fn hex(bytes: &Value) -> Option<Value> {
    let byte = |value: &Value| value.as_u64().and_then(|value| u8::try_from(value).ok());
    let bytes: Option<Vec<u8>> = bytes.as_array()?.iter().map(byte).collect();
    Some(Value::String(HEXLOWER.encode(&bytes?)))
}

/// Buffers small pieces of text, and sends them in large messages.
struct ChunkWriter<'a> {
    buffer: BytesMut,
    index: u64,
    out: &'a mpsc::Sender<Item>,
}

impl ChunkWriter<'_> {
    async fn put(&mut self, piece: &str) -> Result<(), Disconnected> {
        self.buffer.put_slice(piece.as_bytes());
        if self.buffer.len() < CHUNK_BYTES { Ok(()) } else { self.flush().await }
    }

    async fn flush(&mut self) -> Result<(), Disconnected> {
        let data = self.buffer.split().freeze();
        if data.is_empty() { Ok(()) } else { self.send(data).await }
    }

    async fn send(&self, data: Bytes) -> Result<(), Disconnected> {
        let message = ExportStateResponse { data, applied_index: self.index };
        self.out.send(Ok(message)).await.map_err(|_| Disconnected)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use stratavore_model::{
        ClusterRecord, FormerCa, Incarnation, LeaseSettings, Millis, NodeId, Role, RunnerSpec, SecretBytes,
        TokenRecord, TokenState,
    };

    use super::*;

    #[test]
    fn secrets_are_left_out_and_bytes_can_be_read() {
        let cluster = readable(&Row::Cluster(Arc::new(ClusterRecord {
            id: "0123456789abcdef".parse().unwrap(),
            incarnation: Incarnation { n: 1, nonce: [0xab; 16] },
            created_at: Millis(1),
            lease: LeaseSettings::default(),
            ca_cert_der: vec![1, 255],
            ca_key_der: SecretBytes::new(vec![42; 4]),
            version: 3,
            next_node: NodeId(2),
            raised_at_index: 0,
            maintenance: None,
            former_cas: vec![FormerCa {
                ca_cert_der: vec![2, 254],
                ca_key_der: SecretBytes::new(vec![42; 4]),
                until: Millis(1),
            }],
            ca_lost_at: 0,
            has_store: false,
            resources: Default::default(),
            began_with_roles: false,
            quotas: Default::default(),
            configured_quotas: String::new(),
        })));
        assert_eq!(cluster["ca_cert_der"], "01ff");
        assert_eq!(cluster["former_cas"][0]["ca_cert_der"], "02fe");
        assert_eq!(cluster["incarnation"]["nonce"], "ab".repeat(16));
        assert!(cluster.get("ca_key_der").is_none() && !cluster.to_string().contains("42"), "{cluster}");
        let token = readable(&Row::from(TokenRecord {
            id: "0123456789".parse().unwrap(),
            role: Role::User,
            secret_sha256: [7; 32],
            labels: Default::default(),
            created_at: Millis(1),
            expires_at: Millis(2),
            created_by: "system".parse().unwrap(),
            state: TokenState::Unused,
            roles: None,
        }));
        assert!(token.get("secret_sha256").is_none(), "{token}");
    }

    #[test]
    fn an_environment_is_exported_as_names_only() {
        let spec = RunnerSpec { env: vec![("API_KEY".into(), "sk-1".into())], ..RunnerSpec::default() };
        let exported = redact(serde_json::to_value(Arc::new(spec)).unwrap());
        assert_eq!(exported["env"], serde_json::json!(["API_KEY"]));
    }

    #[test]
    fn an_index_that_the_state_is_not_at_is_refused_with_the_reason() {
        assert!(other_index(9, 7).to_string().contains("not applied yet: the state is at 7"));
        assert!(other_index(5, 7).to_string().contains("older states are not kept: the state is at 7"));
    }
}
