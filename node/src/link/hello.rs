//! Decides how a node handles a `Hello`, the first message that a host agent sends when it connects: whether to accept the hello,
//! which Raft entry to propose for it, and how to answer. There is no I/O here, so the simulation tests run the same code.

use std::collections::BTreeSet;

use stratavore_model::{
    Actor, Code, Command, Entry, Epoch, HostId, Millis, NodeId, ObservedKey, Rejected, Reply, RunnerId, State,
};
use stratavore_proto::release;
use stratavore_proto::v1::{self, node_message};

use crate::convert::{agent, id};
use crate::leader::judge::fenced_refusal;

/// Why an agent's connection is refused.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    /// Sent to the agent as `Refused{code, message}`.
    #[error("{code}: {message}")]
    WithCode { code: &'static str, message: String },
    /// Runners that a fence declared dead are still running on the host, and the agent must kill them before it is accepted (rule
    /// P3 in docs/internals/protocol.md). Holds the error message and the list of covered runners.
    #[error("fenced: {0}")]
    Fenced(String, Vec<v1::RunnerEpoch>),
    /// The host was removed from the cluster. Sent to the agent as `Removed` (rule P18).
    #[error("host removed")]
    Removed,
    /// The connection is closed without a message to the agent. The text goes only to the node's log.
    #[error("{0}")]
    Silent(String),
}

impl Refusal {
    pub(crate) fn with_code(code: &'static str, message: impl Into<String>) -> Self {
        Self::WithCode { code, message: message.into() }
    }

    /// Converts the refusal to the message for the agent.
    ///
    /// # Errors
    /// For [`Self::Silent`], which has no message for the agent, returns the text to log.
    pub fn into_message(self) -> Result<node_message::Message, String> {
        Ok(match self {
            Self::Silent(reason) => return Err(reason),
            Self::Removed => {
                let reason = "the host was removed from the cluster".to_owned();
                node_message::Message::Removed(v1::Removed { reason })
            }
            Self::Fenced(message, covered) => {
                node_message::Message::Refused(v1::Refused { code: "fenced".to_owned(), message, covered })
            }
            Self::WithCode { code, message } => node_message::Message::Refused(v1::Refused {
                code: code.to_owned(),
                message,
                covered: Vec::new(),
            }),
        })
    }
}

/// Checks that the agent's release can be part of this cluster.
///
/// # Errors
/// A refusal with the code `old_release`.
pub(crate) fn check_release(hello: &v1::Hello) -> Result<(), Refusal> {
    if release::is_supported(&hello.version) {
        return Ok(());
    }
    let message = format!(
        "this host agent has release {}, and the cluster needs {} or later; {}",
        hello.version,
        release::OLDEST_SUPPORTED,
        release::host_upgrade_step()
    );
    Err(Refusal::with_code("old_release", message))
}

/// Checks that the agent belongs to this cluster and to its current incarnation.
///
/// # Errors
/// A refusal with the code `foreign_cluster`, `older_incarnation` or `later_incarnation`.
pub fn check_cluster(state: &State, hello: &v1::Hello) -> Result<(), Refusal> {
    let incarnation = state.incarnation();
    if state.cluster().is_none_or(|cluster| cluster.id.as_str() != hello.cluster_id) {
        return Err(Refusal::with_code("foreign_cluster", "the agent belongs to another cluster"));
    }
    // `seen.incarnation` is the newest incarnation that the agent has seen. The agent must not obey a node of an older one (rule
    // P1). In the refusal codes below, "older" and "later" describe this node's incarnation, compared with the agent's.
    if hello.seen.is_some_and(|seen| seen.incarnation > incarnation) {
        return Err(Refusal::with_code(
            "older_incarnation",
            format!("this cluster is at incarnation {incarnation}, the agent has seen a newer one"),
        ));
    }
    // `follows` is the incarnation that the host obeys, or 0 if the host is willing to switch to a later one. After a restore, nodes
    // of the previous incarnation might still be running. They can start runners on a host that obeys them, so the hello's list
    // of runners might become incomplete. Such a host is therefore refused (rule P30).
    if hello.follows != 0 && hello.follows < incarnation {
        return Err(Refusal::with_code(
            "later_incarnation",
            format!("this cluster is at incarnation {incarnation}, the host still follows {}", hello.follows),
        ));
    }
    Ok(())
}

/// Returns the runners that the agent has already started, according to its hello, each with its epoch.
#[must_use]
pub fn already_started_runners(hello: &v1::Hello) -> BTreeSet<(RunnerId, Epoch)> {
    let runner_and_epoch =
        |report: &v1::Observation| Some((report.runner.parse().ok()?, id::epoch_from_proto(report.epoch?)));
    // A report with revision (`rev`) 0 means that the runner has no process yet, because the agent was killed before it could
    // start one.
    hello.runners.iter().filter(|report| report.rev > 0).filter_map(runner_and_epoch).collect()
}

/// Builds the Raft entry that records a hello's description of the host and its list of runners. `gateway` is the node that
/// received the hello, and `now` is that node's wall-clock time.
#[must_use]
pub fn hello_entry(host: HostId, gateway: NodeId, hello: v1::Hello, now: Millis) -> Entry {
    let command = Command::HostConnect(agent::host_connect_from_hello(host, gateway, hello));
    Entry { actor: Actor::Host(host), request_id: None, at: now, term: None, command }
}

/// Interprets the state machine's reply to the entry from [`hello_entry`]. `state` is the replicated state after that entry was
/// applied. Returns the host epoch, and one [`ObservedKey`] for each runner report in the hello that is now committed.
///
/// # Errors
/// Returns the refusal to send to the agent if the host was not accepted.
pub fn interpret_hello_reply(
    state: &State,
    host: HostId,
    reply: Reply,
) -> Result<(Epoch, Vec<ObservedKey>), Refusal> {
    match reply {
        Reply::Connected { host_epoch, acknowledged } => Ok((host_epoch, acknowledged)),
        Reply::Rejected(rejected) if rejected.code == Code::FencedRunnerAlive => {
            Err(Refusal::Fenced(rejected.message, fenced_refusal(state, host).covered))
        }
        Reply::Rejected(rejected) => Err(to_refusal(rejected)),
        other => Err(Refusal::Silent(format!("unexpected reply {other:?}"))),
    }
}

fn to_refusal(rejected: Rejected) -> Refusal {
    match rejected.code {
        Code::HostRemoved | Code::IdentityRemoved => Refusal::Removed,
        code => Refusal::with_code(code.as_str(), rejected.message),
    }
}
