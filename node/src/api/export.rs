//! Implements `stratavore cluster export`, which streams the whole replicated state at one Raft index as JSON. People use an
//! export to read the state and to compare nodes. Private keys and other secrets are left out, so an export is not a backup.

use bytes::{BufMut, Bytes, BytesMut};
use data_encoding::HEXLOWER;
use serde_json::{Map, Value};
use stratavore_model::{Row, State, Table};
use stratavore_proto::v1::ExportStateResponse;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::api::{Api, ResponseStream, STREAM_QUEUE_CAPACITY};
use crate::error::ApiError;
use crate::tasks::TaskKind;

/// Buffered text is sent once it reaches this size. The size is far below any client's limit for a message, and large enough that
/// few messages are needed.
const CHUNK_BYTES: usize = 256 * 1024;

/// The fields that hold the CA's private key, the hashes of access tokens, and the environment variables of commands. The first
/// two fields are omitted. `env` is exported with the variables' names but not their values. The export lists all three fields
/// under `left_out`.
const LEFT_OUT_FIELDS: [&str; 3] = ["ca_key_der", "secret_sha256", "env"];

/// Further secret fields, whose values are replaced with the text "left out". They are listed under `masked`.
const MASKED_FIELDS: [&str; 4] = ["secret_value", "secret_url", "secret_token", "secret_key"];

/// Fields that hold binary data, which is exported in hexadecimal. `spki` is the hash of a public key, and `payload` is the hash
/// of a request. `before` and `head` are hashes that protect the event log against tampering.
const BINARY_FIELDS: [&str; 6] = ["ca_cert_der", "spki", "nonce", "payload", "before", "head"];

type StreamItem = Result<ExportStateResponse, ApiError>;

/// The state at one Raft index.
struct Export {
    index: u64,
    /// A JSON object with the fields that precede the tables, such as the cluster's id.
    header: Value,
    rows: Vec<Row>,
}

impl Api {
    /// Starts an export of the state at the Raft index `requested_index`, or of the current state if that is 0.
    ///
    /// # Errors
    /// Fails if this node's state is at another index, or if the node cannot confirm with the leader that it is up to date.
    pub(super) async fn stream_state(
        &self,
        requested_index: u64,
    ) -> Result<ResponseStream<ExportStateResponse>, ApiError> {
        // `linearize` confirms with the leader that this node is up to date. It is skipped if this node has already applied the
        // requested index, because the state at a given index is the same on all nodes.
        if requested_index == 0 || requested_index > *self.raft.subscribe_to_applied_index().borrow() {
            self.raft.linearize().await?;
        }
        let (applied_index, content) = self.raft.read_with_applied_index(Export::from_state);
        if requested_index != 0 && requested_index != applied_index {
            return Err(wrong_index_error(requested_index, applied_index));
        }
        let export = Export { index: applied_index, ..content };
        let (out, stream) = mpsc::channel(STREAM_QUEUE_CAPACITY);
        self.tasks.spawn_stream(TaskKind::Subscription, out.clone(), super::shutting_down(), async move {
            send_export(export, &out).await;
        });
        Ok(ReceiverStream::new(stream))
    }
}

/// Builds the error for a request that names an index other than the applied one.
fn wrong_index_error(requested_index: u64, applied_index: u64) -> ApiError {
    let problem = if requested_index > applied_index {
        "not applied yet"
    } else {
        "not the newest any more, and older states are not kept"
    };
    ApiError::ExportIndexMismatch(format!(
        "index {requested_index} is {problem}: the state is at {applied_index}"
    ))
}

impl Export {
    /// Copies the state. The index is left at 0 for the caller to fill in.
    fn from_state(state: &State) -> Self {
        let cluster = state.cluster();
        let mut header = serde_json::json!({
            "cluster_id": cluster.map(|cluster| cluster.id.to_string()),
            // The incarnation rises with each restore from a backup, and with each recovery from a lost quorum.
            "incarnation": state.incarnation(),
            "cluster_version": cluster.map(|cluster| cluster.version),
            "digest": HEXLOWER.encode(&state.digest()),
            "left_out": LEFT_OUT_FIELDS,
            "masked": MASKED_FIELDS,
        });
        header.sort_all_objects();
        Self { index: 0, header, rows: state.rows().collect() }
    }
}

async fn send_export(export: Export, out: &mpsc::Sender<StreamItem>) {
    let mut writer = ChunkWriter { buffer: BytesMut::new(), index: export.index, out };
    // An error only means that the client has disconnected.
    drop(write_json(&export, &mut writer).await);
}

struct Disconnected;

async fn write_json(export: &Export, writer: &mut ChunkWriter<'_>) -> Result<(), Disconnected> {
    writer.put("{\"apiVersion\":\"stratavore.v1\",\"kind\":\"StateExport\"").await?;
    writer.put(&format!(",\"applied_index\":{}", export.index)).await?;
    if let Value::Object(header) = &export.header {
        for (key, value) in header {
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
            writer.put(&row_to_json(row).to_string()).await?;
            separator = ",\n";
        }
        writer.put("]").await?;
    }
    writer.put("}}\n").await?;
    writer.flush().await?;
    // An empty message tells the client that the export is complete.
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
        Table::Mailbox => "mailboxes",
        Table::Forge => "forges",
        Table::Pull => "pulls",
        Table::Pool => "pools",
        Table::Order => "orders",
        Table::Profile => "profiles",
        Table::Outcome => "outcomes",
    }
}

/// Converts a row to JSON. The name of the `Row` variant and all secrets are removed, and binary data is written in hexadecimal.
fn row_to_json(row: &Row) -> Value {
    let value = serde_json::to_value(row).unwrap_or_else(|error| Value::String(error.to_string()));
    let mut inner = match value {
        Value::Object(outer) => outer.into_iter().next().map_or(Value::Null, |(_, inner)| inner),
        other => other,
    };
    inner.sort_all_objects();
    redact(inner)
}

/// Removes secrets and converts binary data to hexadecimal, at every depth of `value`.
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
        key if MASKED_FIELDS.contains(&key) => "left out".into(),
        key if LEFT_OUT_FIELDS.contains(&key) => return None,
        key if BINARY_FIELDS.contains(&key) => bytes_to_hex(&value).unwrap_or_else(|| redact(value)),
        _ => redact(value),
    };
    Some((key, value))
}

/// Returns the names from a list of name-value pairs.
fn variable_names(pairs: &Value) -> Value {
    let pairs = pairs.as_array().into_iter().flatten();
    Value::Array(pairs.filter_map(|pair| pair.get(0).cloned()).collect())
}

fn bytes_to_hex(bytes: &Value) -> Option<Value> {
    let to_byte = |value: &Value| value.as_u64().and_then(|value| u8::try_from(value).ok());
    let bytes: Option<Vec<u8>> = bytes.as_array()?.iter().map(to_byte).collect();
    Some(Value::String(HEXLOWER.encode(&bytes?)))
}

/// Buffers small pieces of text, and sends them in large messages.
struct ChunkWriter<'a> {
    buffer: BytesMut,
    index: u64,
    out: &'a mpsc::Sender<StreamItem>,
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
    fn secrets_are_left_out_and_binary_fields_are_hexadecimal() {
        let cluster = row_to_json(&Row::Cluster(Arc::new(ClusterRecord {
            id: "0123456789abcdef".parse().unwrap(),
            incarnation: Incarnation { n: 1, nonce: [0xab; 16] },
            created_at: Millis(1),
            lease: LeaseSettings::default(),
            ca_cert_der: vec![1, 255],
            ca_key_der: SecretBytes::new(vec![42; 4]),
            version: 3,
            next_node: NodeId(2),
            raised_at_index: 0,
            lost_period: None,
            maintenance: None,
            former_cas: vec![FormerCa {
                ca_cert_der: vec![2, 254],
                ca_key_der: SecretBytes::new(vec![42; 4]),
                until: Millis(1),
            }],
            ca_exposed_at_index: 0,
            has_store: false,
            resources: Default::default(),
            began_with_roles: false,
            began_with_task_hold: false,
            quotas: Default::default(),
            configured_quotas: String::new(),
        })));
        assert_eq!(cluster["ca_cert_der"], "01ff");
        assert_eq!(cluster["former_cas"][0]["ca_cert_der"], "02fe");
        assert_eq!(cluster["incarnation"]["nonce"], "ab".repeat(16));
        assert!(cluster.get("ca_key_der").is_none() && !cluster.to_string().contains("42"), "{cluster}");
        let token = row_to_json(&Row::from(TokenRecord {
            id: "0123456789".parse().unwrap(),
            role: Role::User,
            secret_sha256: [7; 32],
            labels: Default::default(),
            created_at: Millis(1),
            expires_at: Millis(2),
            created_by: "system".parse().unwrap(),
            state: TokenState::Unused,
            uses: None,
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
    fn the_error_for_a_wrong_index_says_whether_it_is_too_new_or_too_old() {
        assert!(wrong_index_error(9, 7).to_string().contains("not applied yet: the state is at 7"));
        assert!(wrong_index_error(5, 7).to_string().contains("older states are not kept: the state is at 7"));
    }
}
