//! The wire protocol: generated messages and services, frames over byte streams, write coalescing, and exactly-once delivery of typed
//! input over connections that break. Depends on no sibling crate.

/// Public API, agent protocol and join service (`stratavore.v1`).
pub mod v1 {
    #![allow(warnings, reason = "generated code")]
    tonic::include_proto!("stratavore.v1");
}

/// Raft RPC and replicated records (`stratavore.raft.v1`), for the `raft` crate only.
pub mod raft {
    #![allow(warnings, reason = "generated code")]
    tonic::include_proto!("stratavore.raft.v1");
}

pub mod access;
mod check_state;
pub mod datagrams;
pub mod frame;
pub mod gather;
mod host_answer;
pub mod model_api;
mod preview_state;
pub mod price_list;
pub mod release;
mod session_state;
#[cfg(feature = "quic")]
pub mod stream_socket;
pub mod typed;
pub mod window;

pub use check_state::{CheckStatus, with_warnings};
pub use preview_state::{PREVIEW_SERVERS_PATH, PreviewState};
pub use session_state::SessionState;

include!(concat!(env!("OUT_DIR"), "/api_services.rs"));

/// Descriptors of every file, for gRPC reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// A key in the metadata of a `google.rpc.ErrorInfo`. When a request is refused because of the timestamp in its request id, the value is
/// the cluster's time in Unix milliseconds.
pub const CLUSTER_TIME: &str = "cluster_time_unix_ms";

/// A header of the API's responses to people: the API addresses of all nodes, separated by commas.
pub const NODES_HEADER: &str = "stratavore-nodes";

/// Begins the first note of a start whose setup has failed. The session starts anyway, so its result does not tell.
pub const SETUP_FAILURE_NOTE: &str = "incomplete setup: ";

/// The feature of a host that runs setup tasks, and uses a project's stored setup.
pub const SETUP_FEATURE: &str = "project-setup";

/// The ALPN name of the agent protocol. It changes only with an incompatible protocol.
pub const AGENT_ALPN: &[u8] = b"stratavore-agent/1";

/// The oldest version of the agent protocol that this build supports.
pub const AGENT_PROTOCOL_MIN: u32 = 1;
/// The newest version of the agent protocol that this build supports.
pub const AGENT_PROTOCOL_MAX: u32 = 1;

/// Whether the value of the stored secret `name` is kept out of transcripts and checkpoints. A git user name is public, and part of
/// many paths.
#[must_use]
pub fn is_hidden_in_files(name: &str) -> bool {
    name != "GIT_USERNAME"
}

/// The variable with a session's token for git servers.
pub const GIT_TOKEN: &str = "GIT_TOKEN";

/// Whether a sandbox gets only a placeholder for this variable (rule X5). `NAME__MEMBER` is a member of a pool.
#[must_use]
pub fn is_placeholder_in_sandbox(name: &str) -> bool {
    let logins =
        "ANTHROPIC_API_KEY ANTHROPIC_AUTH_TOKEN CLAUDE_CODE_OAUTH_TOKEN CODEX_API_KEY OPENAI_API_KEY";
    name == GIT_TOKEN || logins.split(' ').any(|login| name.split("__").next() == Some(login))
}

/// The recorded reason for a connection that only `agent.egress_private` can allow.
pub const PRIVATE_ADDRESS_REASON: &str = "private address";

/// Whether this program was compiled without optimisation, as `make up` and `make test` do.
pub const IS_UNOPTIMISED: bool = matches!(env!("STRATAVORE_OPT_LEVEL").as_bytes(), b"0");
/// The feature with which a host agent reports [`IS_UNOPTIMISED`].
pub const UNOPTIMISED_FEATURE: &str = "build:unoptimised";
