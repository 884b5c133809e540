//! Tests that nodes admit only registered keys, whatever a CA has signed. That matters because a removed node keeps the CA's private key,
//! so the cluster also replaces its CA after a removal. Numbers such as P18 name rules in docs/internals/protocol.md.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use stratavore_certs::tls::{self, Refusal};
use stratavore_certs::{Ca, Credentials, Identity, KeyPair, Validity};
use stratavore_model::NodeId;
use stratavore_proto::v1;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::client::{self, Client, request_id};
use crate::cluster::Cluster;
use crate::harness::{Node, eventually};

fn ca_of(node: &Node) -> (String, Ca) {
    let (cluster, certificate, key) = node.raft().read(|state| {
        let cluster = state.cluster().unwrap();
        (cluster.id.to_string(), cluster.ca_cert_der.clone(), cluster.ca_key_der.clone())
    });
    (cluster, Ca::from_parts(&certificate, key.reveal()).unwrap())
}

/// Credentials forged with the CA's key.
fn forged(node: &Node, id: u64) -> Credentials {
    let (cluster, ca) = ca_of(node);
    forged_by(&ca, Identity::Node { cluster, id })
}

fn forged_by(ca: &Ca, identity: Identity) -> Credentials {
    let key = KeyPair::generate().unwrap();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let certificate =
        ca.issue(&key.public(), &identity, &[], Validity::for_identity(&identity, now)).unwrap();
    Credentials::new(ca.certificate_der(), &certificate, key).unwrap()
}

/// Connects and returns the port's TLS refusal, which in TLS 1.3 arrives with the first read.
async fn refusal(port: SocketAddr, config: Arc<rustls::ClientConfig>) -> Option<Refusal> {
    let tcp = TcpStream::connect(port).await.unwrap();
    let error = match TlsConnector::from(config).connect(tls::server_name(), tcp).await {
        Ok(mut stream) => stream.read_u8().await.unwrap_err(),
        Err(error) => error,
    };
    Refusal::find(&error)
}

#[tokio::test(flavor = "multi_thread")]
async fn p18_a_ca_signed_certificate_with_an_unregistered_key_is_refused() {
    let node = Node::start().await;
    for id in [1, 2, 99] {
        let forged = forged(&node, id);
        for port in [node.at.raft, node.at.grpc] {
            let config = tls::raft_client(&forged, 1).unwrap();
            let refusal = refusal(port, config).await;
            assert_eq!(refusal, Some(Refusal::UnknownKey), "node {id} at {port}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn p18_removing_a_node_replaces_the_ca_and_makes_the_old_ca_key_useless() {
    let mut cluster = Cluster { nodes: vec![Node::start().await] };
    let second = cluster.add().await;
    let (cluster_id, old_ca) = ca_of(&cluster.nodes[0]);
    let user_with_old_ca = cluster.nodes[0].admin();
    let request = v1::RemoveNodeRequest { request_id: request_id(), node: 2, ..Default::default() };
    let mut client = cluster.client(0).await;
    let removed = client.cluster.remove_node(request.clone()).await.unwrap().into_inner();
    assert!(removed.changes_ca);
    // A client that did not get the answer retries, and gets the same result (rule P25).
    let again = client.cluster.remove_node(request).await.unwrap().into_inner();
    assert_eq!(again.node.unwrap().id, 2);
    let new_ca = eventually("the replacement of the CA", || async {
        let (_, ca) = ca_of(&cluster.nodes[0]);
        (ca.pin() != old_ca.pin()).then_some(ca)
    })
    .await;
    cluster.nodes[second].halt().await;

    // A client that does not know the new CA is admitted and learns of it; then it trusts no node that the old CA certified.
    let at = cluster.nodes[0].at;
    let user_with_new_ca = user_with_old_ca.with_trusted_ca(new_ca.certificate_der()).unwrap();
    for person in [&user_with_old_ca, &user_with_new_ca] {
        eventually("the client accepting the node's certificate", || async {
            client::channel(at.grpc, tls::grpc_client(person).unwrap()).await.ok().map(drop)
        })
        .await;
        assert_eq!(Client::with(&cluster.nodes[0], person).await.status().await.whoami, "user/admin");
    }
    let forged_identities = [
        Identity::Node { cluster: cluster_id.clone(), id: 1 },
        Identity::Node { cluster: cluster_id.clone(), id: 99 },
        Identity::User { cluster: cluster_id.clone(), name: "admin".into() },
    ];
    for identity in forged_identities {
        let port = if matches!(identity, Identity::User { .. }) { at.grpc } else { at.raft };
        let forged = forged_by(&old_ca, identity);
        let refused = refusal(port, tls::raft_client(&forged, 1).unwrap()).await;
        assert_eq!(refused, Some(Refusal::UnknownKey), "{}", forged.identity());
    }
    let fake = forged_by(&old_ca, Identity::Node { cluster: cluster_id, id: 1 });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let acceptor = TlsAcceptor::from(tls::join_server(&fake).unwrap());
    tokio::spawn(async move { acceptor.accept(listener.accept().await.unwrap().0).await.map(drop) });
    assert_eq!(
        refusal(address, tls::grpc_client(&user_with_new_ca).unwrap()).await,
        Some(Refusal::ForeignServer)
    );

    // A new node joins under the new CA. After a restart the first node still serves clients of both CAs.
    let third = cluster.add().await;
    assert_eq!(ca_of(&cluster.nodes[third]).1.pin(), new_ca.pin());
    cluster.nodes[0].stop().await;
    cluster.nodes[0].start_again().await;
    for person in [&user_with_old_ca, &user_with_new_ca] {
        client::channel(at.grpc, tls::grpc_client(person).unwrap()).await.unwrap();
    }
}

/// Two nodes join while one is down, and one of them becomes the leader. The returning node learns their keys from the nodes that it knows.
#[tokio::test(flavor = "multi_thread")]
async fn p21_a_node_that_comes_back_follows_a_leader_that_it_did_not_know() {
    let mut cluster = Cluster::start(3).await;
    cluster.nodes[2].halt().await;
    cluster.add().await;
    let newest = cluster.add().await;
    eventually("the new nodes becoming voters", || async {
        let voters = cluster.nodes[newest].raft().membership().voters().count();
        (voters == 5).then_some(())
    })
    .await;
    eventually("the newest node becoming the leader", || async {
        let leader = cluster.leader().await;
        if leader == newest {
            return Some(());
        }
        cluster.nodes[leader].raft().transfer_leadership(Some(NodeId(newest as u64 + 1))).await.ok();
        None
    })
    .await;
    cluster.client(newest).await.project("meanwhile").await;
    cluster.nodes[2].start_again().await;
    eventually("the restarted node catching up", || async {
        let project_count = cluster.nodes[2].raft().read(|state| state.projects().len());
        (project_count == 1 && cluster.nodes[2].raft().is_fresh()).then_some(())
    })
    .await;
}
