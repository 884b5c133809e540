//! Tests restoring a node from a backup, and the errors for a program that is too old or a directory that is in use.
//!
//! Prefixes such as `p22_` name rules in docs/internals/protocol.md.

use std::path::Path;

use stratavore_model::command::{Finalize, RemoveHost, SetNodeAddress};
use stratavore_model::{Actor, Command, Entry, HostState, Millis, NEWEST_CLUSTER_VERSION, NodeId, Reply};
use stratavore_node::exit::{Code, Failure};
use stratavore_node::program::restore::{self, Purpose, Request};
use stratavore_node::program::restored::Restored;
use stratavore_node::server::Server;

use crate::client::Client;
use crate::fake_agent::Host;
use crate::harness::{Node, eventually, options};

fn entry(command: Command) -> Entry {
    let at = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    let at = Millis(u64::try_from(at.as_millis()).unwrap());
    Entry { actor: Actor::System, request_id: None, at, term: None, command }
}

async fn proposed(node: &Node, command: Command) -> Reply {
    node.raft().propose(entry(command)).await.unwrap().reply
}

async fn restored(node: &Node, file: &Path, dir: &Path, removed: Option<&Path>) -> Result<Restored, Failure> {
    let request = Request {
        file: file.to_owned(),
        advertise: None,
        removed_keys: removed.map(Path::to_owned),
        incarnation_min: 0,
        purpose: Purpose::Replacement,
        segments: None,
        accept_loss: false,
    };
    restore::restore(dir, request, &node.config).await
}

#[tokio::test(flavor = "multi_thread")]
async fn p1_p30_a_restored_node_gets_a_new_id_and_hosts_removed_after_the_backup_stay_removed() {
    let mut node = Node::start().await;
    let (old_admin, scratch) = (node.admin(), tempfile::tempdir().unwrap());
    let (kept, removed) = (Host::join(&node, "h1").await, Host::join(&node, "h2").await);
    drop(kept);
    Client::admin(&node).await.project("demo").await;
    let file = scratch.path().join("backup");
    node.raft().snapshot_to_file(&file, None).await.unwrap();
    proposed(&node, Command::RemoveHost(RemoveHost { host: "h2".into(), force: true })).await;
    let list = node.dir.path().join("removed-keys");
    let id = removed.id.clone();
    eventually("the update of the removed-keys file", || async {
        std::fs::read_to_string(&list).ok().filter(|text| text.contains(&id))
    })
    .await;
    node.stop().await;

    let fresh = tempfile::tempdir().unwrap();
    let outcome = restored(&node, &file, fresh.path(), Some(&list)).await.unwrap();
    assert_eq!((outcome.node_id, outcome.incarnation, outcome.is_key_known_to_agents), (2, 2, false));
    assert_eq!(outcome.addresses.grpc, node.at.grpc.to_string(), "it keeps the original node's address");
    let again = restored(&node, &file, fresh.path(), None).await.unwrap_err();
    assert_eq!(again.code, Code::Conflict);
    assert!(again.message().contains("already holds node 2"), "{again}");

    node.dir = fresh;
    node.start_again().await;
    let status = Client::with(&node, &old_admin).await.status().await;
    assert_eq!((status.incarnation, status.projects, status.whoami.as_str()), (2, 1, "user/admin"));
    assert_eq!(status.nodes.iter().map(|node| node.id).collect::<Vec<_>>(), [2]);
    let whoami = Client::admin(&node).await.status().await.whoami;
    assert_eq!(whoami, "user/admin-2", "the restore must create a second admin");
    let states = node.raft().read(|state| {
        let state_of = |name: &str| state.hosts().find(|host| host.name.as_str() == name).unwrap().state;
        (state_of("h1"), state_of("h2"))
    });
    assert_eq!(states, (HostState::Joined, HostState::Removed));
    let copied = std::fs::read_to_string(node.dir.path().join("removed-keys")).unwrap();
    assert!(copied.contains(&removed.id), "the list must be copied for the next restore: {copied}");
}

/// A version that this program does not know.
const UNKNOWN_VERSION: u32 = NEWEST_CLUSTER_VERSION + 96;

/// Makes the node claim support for [`UNKNOWN_VERSION`] and raises the cluster version to it, in one log entry.
async fn finalize_unknown_version(node: &Node) {
    let addresses = node.raft().read(|state| state.node(NodeId(1)).unwrap().addresses.clone());
    let set =
        SetNodeAddress { node: NodeId(1), addresses, version: "9.0.0".into(), max_version: UNKNOWN_VERSION };
    let entries = [Command::SetNodeAddress(set), Command::Finalize(Finalize { version: UNKNOWN_VERSION })]
        .map(entry)
        .to_vec();
    let reply = proposed(node, Command::Batch(entries)).await;
    let Reply::Batch(replies) = &reply else { panic!("{reply:?}") };
    assert!(replies.iter().all(|reply| reply.rejected().is_none()), "{replies:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn p22_after_finalize_an_older_program_opens_nothing_and_restores_nothing() {
    let mut node = Node::start().await;
    finalize_unknown_version(&node).await;
    let scratch = tempfile::tempdir().unwrap();
    let file = scratch.path().join("backup");
    node.raft().snapshot_to_file(&file, None).await.unwrap();
    node.halt().await;
    let refused = eventually("the refusal", || async {
        match Server::start(options(node.dir.path(), &node.config)).await {
            // The UDP socket is closed shortly after the node has stopped.
            Err(Failure { code: Code::Conflict, .. }) => None,
            Err(failure) => Some(failure),
            Ok(_) => panic!("the node started with a cluster version that it does not support"),
        }
    })
    .await;
    assert_eq!(refused.code, Code::Usage);
    assert!(
        refused.message().contains("cluster finalize")
            && refused.message().contains(&format!("version {UNKNOWN_VERSION}")),
        "{refused}"
    );
    let fresh = tempfile::tempdir().unwrap();
    let refused = restored(&node, &file, fresh.path(), None).await.unwrap_err();
    assert_eq!(refused.code, Code::Usage);
    assert!(refused.message().contains("newer version"), "{refused}");
    assert_eq!(std::fs::read_dir(fresh.path()).unwrap().count(), 0, "a refused restore leaves no files");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_list_of_removed_keys_is_refused_before_anything_is_created() {
    let node = Node::start().await;
    let scratch = tempfile::tempdir().unwrap();
    let (file, list) = (scratch.path().join("backup"), scratch.path().join("list"));
    node.raft().snapshot_to_file(&file, None).await.unwrap();
    std::fs::write(&list, "no key at all\n").unwrap();
    let dir = scratch.path().join("fresh");
    let refused = restored(&node, &file, &dir, Some(&list)).await.unwrap_err();
    assert!(refused.message().contains("line 1") && !dir.exists(), "{refused}");
}
