//! The decisions about a `Hello`, the first message of a connecting agent: whether this cluster can accept
//! it, which Raft entry to propose for it, and how to answer. There is no I/O here, so the simulation tests run
//! the same code.
//!
//! The leader *fences* a silent host by declaring its runners dead; the fence is said to *cover* them. An accepted
//! host gets a *host epoch*, which lasts until the host is fenced. The cluster's *incarnation* is a counter that
//! each restore or forced recovery raises.

use std::collections::BTreeSet;

use stratavore_model::{
    Actor, Code, Command, Entry, Epoch, HostId, Millis, NodeId, ObservedKey, Rejected, Reply, RunnerId, State,
};
use stratavore_proto::v1::{self, node_message};

use crate::convert::{agent, id};
use crate::leader::judge::fenced_refusal;

/// Why an agent's connection is refused.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    /// Sent to the agent as `Refused{code, message}`.
    #[error("{code}: {message}")]
    Coded { code: &'static str, message: String },
    /// Runners that a fence declared dead still run on the host. The agent must kill the listed ones first
    /// (rule P3 in docs/protocol.md).
    #[error("fenced: {0}")]
    Fenced(String, Vec<v1::RunnerEpoch>),
    /// The host was removed from the cluster. Sent to the agent as `Removed` (rule P18).
    #[error("host removed")]
    Removed,
    /// The connection is closed without a message; the text is for the log.
    #[error("{0}")]
    Silent(String),
}

impl Refusal {
    pub(crate) fn with_code(code: &'static str, message: impl Into<String>) -> Self {
        Self::Coded { code, message: message.into() }
    }

    /// Converts the refusal to the message for the agent.
    ///
    /// # Errors
    /// The reason to log, if the agent gets no message.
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
            Self::Coded { code, message } => node_message::Message::Refused(v1::Refused {
                code: code.to_owned(),
                message,
                covered: Vec::new(),
            }),
        })
    }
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
    // An agent that has seen a newer incarnation must not obey an older one (rule P1).
    if hello.seen.is_some_and(|seen| seen.incarnation > incarnation) {
        return Err(Refusal::with_code(
            "older_incarnation",
            format!("this cluster is at incarnation {incarnation}, the agent has seen a newer one"),
        ));
    }
    // After a restore, a host stays with the nodes of the older incarnation while they still serve it.
    // Accepting its hello would make this cluster take the host's list of runners as final (rule P30).
    // `follows` is the incarnation that the host stays with, or 0 if it accepts a later one.
    if hello.follows != 0 && hello.follows < incarnation {
        return Err(Refusal::with_code(
            "later_incarnation",
            format!("this cluster is at incarnation {incarnation}, the host still follows {}", hello.follows),
        ));
    }
    Ok(())
}

/// The starts that the agent has already carried out, according to its hello. An epoch identifies one start of a runner.
#[must_use]
pub fn known_starts(hello: &v1::Hello) -> BTreeSet<(RunnerId, Epoch)> {
    let key =
        |observed: &v1::Observation| Some((observed.runner.parse().ok()?, id::epoch_of(observed.epoch?)));
    // Revision 0 means that the runner has no process yet: the agent was killed before it could carry out the
    // start request.
    hello.runners.iter().filter(|observed| observed.rev > 0).filter_map(key).collect()
}

/// Builds the Raft entry for a hello, which describes the host and lists all its runners. `gateway` is the
/// node that received the hello, and `at` is its wall-clock time.
#[must_use]
pub fn hello_entry(host: HostId, gateway: NodeId, hello: v1::Hello, at: Millis) -> Entry {
    let command = Command::HostConnect(agent::host_connect(host, gateway, hello));
    Entry { actor: Actor::Host(host), request_id: None, at, term: None, command }
}

/// Interprets the reply to the hello's entry, given the state after that entry. Returns the host epoch and
/// the keys of the runner reports that are now committed.
///
/// # Errors
/// The refusal to send instead of a `Welcome`.
pub fn outcome(state: &State, host: HostId, reply: Reply) -> Result<(Epoch, Vec<ObservedKey>), Refusal> {
    match reply {
        Reply::Connected { host_epoch, acknowledged } => Ok((host_epoch, acknowledged)),
        Reply::Rejected(rejected) if rejected.code == Code::CoveredAlive => {
            Err(Refusal::Fenced(rejected.message, fenced_refusal(state, host).covered))
        }
        Reply::Rejected(rejected) => Err(refused(rejected)),
        other => Err(Refusal::Silent(format!("unexpected reply {other:?}"))),
    }
}

fn refused(rejected: Rejected) -> Refusal {
    match rejected.code {
        Code::HostRemoved | Code::IdentityRemoved => Refusal::Removed,
        code => Refusal::with_code(code.as_str(), rejected.message),
    }
}
