//! The replicated command `Finalize`, which implements `stratavore cluster finalize`. An operator runs it after upgrading all
//! nodes. It raises the cluster version, a replicated number that says which commands and behaviour are in force (rule P22 in
//! docs/internals/protocol.md).

use serde::Serialize;

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::audit::Arguments;
use crate::migration;
use crate::state::canonical::Format;

/// Raises the cluster version. Afterwards, a release that does not support `version` refuses to open the replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finalize {
    pub version: u32,
}

impl CommandHandler for Finalize {
    const NAME: &'static str = "finalize";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("version", self.version);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let Some(cluster) = tx.state().cluster() else {
            return Err(Rejected::new(Code::NotInitialized, "there is no cluster here yet", ""));
        };
        let (current, wanted) = (cluster.version, self.version);
        if wanted < current {
            let message = format!("the cluster is at version {current} already, and {wanted} is older");
            return Err(Rejected::bad_argument(
                "version",
                message,
                "a finalized version cannot be rolled back",
            ));
        }
        self.check_all_nodes_support_version(tx)?;
        migration::raise_version(tx, wanted);
        Ok(Success::done(Reply::Done))
    }
}

impl Finalize {
    /// Checks that every node supports the version. Non-voting nodes count too, since they also apply every Raft log entry. A
    /// node's `max_version` is the newest cluster version that the node supports, according to its last report. Every node runs
    /// this check and must reach the same result, so a node uses the replicated `max_version` even for itself.
    fn check_all_nodes_support_version(&self, tx: &Tx<'_>) -> Result<(), Rejected> {
        let too_old = tx.state().nodes().filter(|node| !node.removed && node.max_version < self.version);
        let too_old: Vec<_> =
            too_old.map(|node| format!("{} (at most {})", node.id, node.max_version)).collect();
        if too_old.is_empty() {
            return Ok(());
        }
        let message = format!("version {} is too new for these nodes: {}", self.version, too_old.join(", "));
        let advice = "update and restart them, or remove them with `stratavore cluster remove`";
        Err(Rejected::new(Code::VersionNotSupported, message, advice).with_field("version"))
    }
}

/// Refuses a node whose `max_version` is below the cluster's `version`, since it could not apply the cluster's Raft log entries.
/// Only replicated numbers are compared: using this program's own version would make nodes of different releases decide
/// differently.
pub(super) fn check_supports_cluster_version(version: u32, max_version: u32) -> Result<(), Rejected> {
    if max_version >= version {
        return Ok(());
    }
    let message = format!("the cluster is at version {version}, and the node knows at most {max_version}");
    Err(Rejected::new(Code::VersionTooOld, message, "install the program that the other nodes run"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Joiner, RecordForgottenHost, SetNodeAddress};
    use crate::lab::{Lab, lab_at_cluster_version};
    use crate::{Command, NEWEST_CLUSTER_VERSION, NodeAddresses, NodeId, Role};

    fn finalize(lab: &mut Lab, version: u32) -> Result<Reply, Rejected> {
        lab.apply_as_admin(Command::Finalize(Finalize { version }))
    }

    fn report_max_version(lab: &mut Lab, max_version: u32) -> Result<Reply, Rejected> {
        let (addresses, version) = (NodeAddresses::default(), String::new());
        let command = SetNodeAddress { node: NodeId(1), addresses, version, max_version };
        lab.as_node(Command::SetNodeAddress(command))
    }

    fn join(lab: &mut Lab, max_version: u32) -> Result<Reply, Rejected> {
        let token = lab.create_token(Role::Node);
        let addresses = NodeAddresses::default();
        let joiner = Joiner::Node { addresses, version: String::new(), max_version };
        let redeem = lab.redeem_command(token, joiner);
        lab.as_node(Command::RedeemToken(redeem))
    }

    #[test]
    fn p22_finalize_needs_every_node_and_cannot_be_undone() {
        let mut lab = lab_at_cluster_version(5);
        join(&mut lab, 5).unwrap();
        let refused = finalize(&mut lab, 6).unwrap_err();
        assert_eq!(refused.code, Code::VersionNotSupported);
        assert!(refused.message.contains("2 (at most 5)"), "{}", refused.message);
        lab.apply_as_admin(Command::RemoveNode(crate::command::RemoveNode { node: NodeId(2) })).unwrap();
        finalize(&mut lab, 6).unwrap();
        finalize(&mut lab, 6).unwrap();
        assert_eq!(lab.events_of(crate::EventKind::ClusterFinalized), 1);
        assert_eq!(finalize(&mut lab, 5).unwrap_err().code, Code::BadArgument);
        let newer = NEWEST_CLUSTER_VERSION + 1;
        assert_eq!(finalize(&mut lab, newer).unwrap_err().code, Code::VersionNotSupported);
    }

    #[test]
    fn p22_a_node_with_too_old_a_release_can_neither_join_nor_rejoin() {
        let mut lab = lab_at_cluster_version(5);
        report_max_version(&mut lab, 5).unwrap();
        report_max_version(&mut lab, 6).unwrap();
        finalize(&mut lab, 6).unwrap();
        assert_eq!(join(&mut lab, 5).unwrap_err().code, Code::VersionTooOld);
        assert_eq!(report_max_version(&mut lab, 5).unwrap_err().code, Code::VersionTooOld);
        join(&mut lab, 6).unwrap();
    }

    #[test]
    fn p22_newer_commands_are_refused_until_the_version_is_finalized() {
        let mut lab = lab_at_cluster_version(5);
        // Any command that was added in version 6 would do; its content does not matter.
        let version_6_command =
            Command::RecordForgottenHost(RecordForgottenHost { host: lab.fresh_host_id(), spki: [90; 32] });
        assert_eq!(lab.as_node(version_6_command.clone()).unwrap_err().code, Code::NotFinalized);
        finalize(&mut lab, 6).unwrap();
        lab.as_node(version_6_command).unwrap();
    }

    #[test]
    fn p22_the_first_node_must_support_the_initial_version() {
        let mut lab = Lab::empty();
        let Command::InitCluster(mut init) = crate::lab::init() else {
            panic!("expected an `InitCluster` command")
        };
        init.node_max_version = 1;
        assert_eq!(lab.apply_as_system(Command::InitCluster(init)).unwrap_err().code, Code::VersionTooOld);
    }
}
