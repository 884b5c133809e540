//! The sans-I/O logic of a hello: whether this cluster can accept it, the entry it becomes, and what the agent is told of that entry's
//! outcome.

use std::collections::BTreeSet;

use stratavore_model::{
    Actor, Code, Command, Entry, Epoch, HostId, Millis, NodeId, ObservedKey, Rejected, Reply, RunnerId, State,
};
use stratavore_proto::v1::{self, node_message};

use crate::convert::{agent, id};
use crate::leader::judge::fenced;

/// Why a connection did not become a link.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    /// Told to the agent as `Refused{code, message}`.
    #[error("{code}: {message}")]
    Said { code: &'static str, message: String },
    /// P3: epochs that a fence covered are still running there.
    #[error("fenced: {0}")]
    Fenced(String, Vec<v1::RunnerEpoch>),
    /// The host was removed: told as `Removed` (P18).
    #[error("host removed")]
    Removed,
    /// The peer is not one we can talk to.
    #[error("{0}")]
    Silent(String),
}

impl Refusal {
    pub(crate) fn said_as(code: &'static str, message: impl Into<String>) -> Self {
        Self::Said { code, message: message.into() }
    }

    /// What the agent is told.
    ///
    /// # Errors
    /// The reason for the log, if the agent is told nothing.
    pub fn said(self) -> Result<node_message::Message, String> {
        Ok(match self {
            Self::Silent(reason) => return Err(reason),
            Self::Removed => {
                let reason = "the host was removed from the cluster".to_owned();
                node_message::Message::Removed(v1::Removed { reason })
            }
            Self::Fenced(message, covered) => {
                node_message::Message::Refused(v1::Refused { code: "fenced".to_owned(), message, covered })
            }
            Self::Said { code, message } => node_message::Message::Refused(v1::Refused {
                code: code.to_owned(),
                message,
                covered: Vec::new(),
            }),
        })
    }
}

/// Whether the hello belongs to this cluster, and not to a newer history of it.
///
/// # Errors
/// `foreign_cluster`, `older_incarnation` and `later_incarnation`.
pub fn check_cluster(state: &State, hello: &v1::Hello) -> Result<(), Refusal> {
    let incarnation = state.incarnation();
    if state.cluster().is_none_or(|cluster| cluster.id.as_str() != hello.cluster_id) {
        return Err(Refusal::said_as("foreign_cluster", "the agent belongs to another cluster"));
    }
    // P1: an agent that has seen a newer incarnation must not obey an older one.
    if hello.seen.is_some_and(|seen| seen.incarnation > incarnation) {
        return Err(Refusal::said_as(
            "older_incarnation",
            format!("this cluster is at incarnation {incarnation}, the agent has seen a newer one"),
        ));
    }
    // Hosts belong to the old nodes for as long as those serve: a host's hello here would count as its list (P30).
    if hello.follows != 0 && hello.follows < incarnation {
        return Err(Refusal::said_as(
            "later_incarnation",
            format!("this cluster is at incarnation {incarnation}, the host still follows {}", hello.follows),
        ));
    }
    Ok(())
}

/// Epochs whose start requests the host has.
#[must_use]
pub fn known(hello: &v1::Hello) -> BTreeSet<(RunnerId, Epoch)> {
    let key =
        |observed: &v1::Observation| Some((observed.runner.parse().ok()?, id::epoch_of(observed.epoch?)));
    // Without a revision there is no shim yet: the agent was killed before it could execute the start request.
    hello.runners.iter().filter(|observed| observed.rev > 0).filter_map(key).collect()
}

/// The hello as its gateway proposes it at wall time `at`: the host's epoch (P3), its facts and its full list.
#[must_use]
pub fn hello_entry(host: HostId, gateway: NodeId, hello: v1::Hello, at: Millis) -> Entry {
    let command = Command::HostConnect(agent::host_connect(host, gateway, hello));
    Entry { actor: Actor::Host(host), request_id: None, at, term: None, command }
}

/// Interprets the entry's reply against the state after it: the host epoch, and which listed runners are committed.
///
/// # Errors
/// What the agent is told instead of a welcome.
pub fn outcome(state: &State, host: HostId, reply: Reply) -> Result<(Epoch, Vec<ObservedKey>), Refusal> {
    match reply {
        Reply::Connected { host_epoch, acknowledged } => Ok((host_epoch, acknowledged)),
        Reply::Rejected(rejected) if rejected.code == Code::CoveredAlive => {
            Err(Refusal::Fenced(rejected.message, fenced(state, host).covered))
        }
        Reply::Rejected(rejected) => Err(refused(rejected)),
        other => Err(Refusal::Silent(format!("unexpected reply {other:?}"))),
    }
}

fn refused(rejected: Rejected) -> Refusal {
    match rejected.code {
        Code::HostRemoved | Code::IdentityRemoved => Refusal::Removed,
        code => Refusal::said_as(code.as_str(), rejected.message),
    }
}
