//! The replicated command `Finalize`, behind `stratavore cluster finalize`. After all nodes are upgraded, it raises the cluster version,
//! which switches on the new release's commands and behaviour (rule P22 in docs/protocol.md).

use std::sync::Arc;

use serde::Serialize;

use super::change_ca::mark_ca_exposed;
use crate::audit::Arguments;
use crate::cluster::ClusterRecord;
use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6, hash};
use crate::end::version_5;
use crate::event::EventKind;
use crate::reply::{Code, Rejected, Reply};
use crate::row::Row;
use crate::tx::Tx;

/// Raises the cluster version, after which no older program may open this state again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finalize {
    pub version: u32,
}

impl CommandHandler for Finalize {
    const NAME: &'static str = "finalize";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("version", self.version);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let Some(cluster) = tx.state().cluster().cloned() else {
            return Err(Rejected::new(Code::NotInitialized, "there is no cluster here yet", ""));
        };
        let (present, wanted) = (cluster.version, self.version);
        if wanted < present {
            let message = format!("the cluster is at version {present} already, and {wanted} is older");
            return Err(Rejected::bad_argument(
                "version",
                message,
                "a finalized version cannot be rolled back",
            ));
        }
        self.check_members(tx)?;
        if present < VERSION_6 && wanted >= VERSION_6 {
            version_5::migrate_to_version_6(tx);
        }
        if wanted > present {
            tx.event(EventKind::ClusterFinalized, &format!("version {present} -> {wanted}"));
            tx.put(Row::Cluster(Arc::new(ClusterRecord { version: wanted, ..cluster })));
        }
        if present < VERSION_6 && tx.state().nodes().any(|node| node.removed) {
            // A removed node knows the CA's private key, and older cluster versions did not replace the CA after a removal.
            mark_ca_exposed(tx);
        }
        Ok(Success::done(Reply::Done))
    }
}

impl Finalize {
    /// Checks that every node supports the version, including learners, since they apply every entry too. Even this node is judged by its
    /// replicated row and not by the running program, so that all nodes decide alike.
    fn check_members(&self, tx: &Tx<'_>) -> Result<(), Rejected> {
        let lacking = tx.state().nodes().filter(|node| !node.removed && node.max_version < self.version);
        let lacking: Vec<_> =
            lacking.map(|node| format!("{} (at most {})", node.id, node.max_version)).collect();
        if lacking.is_empty() {
            return Ok(());
        }
        let message = format!("version {} is too new for these nodes: {}", self.version, lacking.join(", "));
        let next = "update and restart them, or remove them with `stratavore cluster remove`";
        Err(Rejected::new(Code::VersionNotSupported, message, next).field("version"))
    }
}

/// Refuses a node whose `max_version` is below the cluster's `version`, since it would stop at the next entry. Only replicated numbers are
/// compared: using this program's own version would make nodes of different releases decide differently.
pub(super) fn check_new_enough(version: u32, max_version: u32) -> Result<(), Rejected> {
    if max_version >= version {
        return Ok(());
    }
    let message = format!("the cluster is at version {version}, and the node knows at most {max_version}");
    Err(Rejected::new(Code::VersionTooOld, message, "install the program that the other nodes run"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{FIRST_RELEASE, Joiner, NoteForgotten, SetNodeAddress};
    use crate::lab::{Lab, founded_at};
    use crate::{Command, NEWEST_CLUSTER_VERSION, NodeAddresses, NodeId, Role};

    fn finalize(lab: &mut Lab, version: u32) -> Result<Reply, Rejected> {
        lab.user(Command::Finalize(Finalize { version }))
    }

    fn report_max_version(lab: &mut Lab, max_version: u32) -> Result<Reply, Rejected> {
        let (addresses, version) = (NodeAddresses::default(), String::new());
        let set = SetNodeAddress { node: NodeId(1), addresses, version, max_version };
        lab.as_node(Command::SetNodeAddress(set))
    }

    fn join(lab: &mut Lab, max_version: u32) -> Result<Reply, Rejected> {
        let token = lab.token(Role::Node);
        let addresses = NodeAddresses::default();
        let joiner = Joiner::Node { addresses, version: String::new(), max_version };
        let redeem = lab.redeem_command(token, joiner);
        lab.as_node(Command::RedeemToken(redeem))
    }

    #[test]
    fn p22_finalize_needs_every_node_and_cannot_be_undone() {
        let mut lab = founded_at(FIRST_RELEASE);
        join(&mut lab, FIRST_RELEASE).unwrap();
        let refused = finalize(&mut lab, VERSION_6).unwrap_err();
        assert_eq!(refused.code, Code::VersionNotSupported);
        assert!(refused.message.contains("2 (at most 5)"), "{}", refused.message);
        lab.user(Command::RemoveNode(crate::command::RemoveNode { node: NodeId(2) })).unwrap();
        finalize(&mut lab, VERSION_6).unwrap();
        finalize(&mut lab, VERSION_6).unwrap();
        assert_eq!(lab.events_of(EventKind::ClusterFinalized), 1);
        assert_eq!(finalize(&mut lab, FIRST_RELEASE).unwrap_err().code, Code::BadArgument);
        let newer = NEWEST_CLUSTER_VERSION + 1;
        assert_eq!(finalize(&mut lab, newer).unwrap_err().code, Code::VersionNotSupported);
    }

    #[test]
    fn p22_a_program_that_is_too_old_neither_joins_nor_comes_back() {
        let mut lab = founded_at(FIRST_RELEASE);
        report_max_version(&mut lab, FIRST_RELEASE).unwrap();
        report_max_version(&mut lab, VERSION_6).unwrap();
        finalize(&mut lab, VERSION_6).unwrap();
        assert_eq!(join(&mut lab, FIRST_RELEASE).unwrap_err().code, Code::VersionTooOld);
        assert_eq!(report_max_version(&mut lab, FIRST_RELEASE).unwrap_err().code, Code::VersionTooOld);
        join(&mut lab, VERSION_6).unwrap();
    }

    #[test]
    fn p22_newer_commands_wait_until_it_is_finalized() {
        let mut lab = founded_at(FIRST_RELEASE);
        let note = Command::NoteForgotten(NoteForgotten { host: lab.fresh_host_id(), spki: [90; 32] });
        assert_eq!(lab.as_node(note.clone()).unwrap_err().code, Code::NotFinalized);
        finalize(&mut lab, VERSION_6).unwrap();
        lab.as_node(note).unwrap();
    }

    #[test]
    fn p22_the_first_node_must_support_the_initial_version() {
        let mut lab = Lab::empty();
        let Command::InitCluster(mut init) = crate::lab::init() else { panic!("not the first command") };
        init.node_max_version = 1;
        assert_eq!(lab.system(Command::InitCluster(init)).unwrap_err().code, Code::VersionTooOld);
    }
}
