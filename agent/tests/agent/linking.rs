//! Tests the agent's connection (link) to a node, here a fake one called the gateway: which nodes the agent accepts, when it
//! reconnects, and whether its runners survive. The prefix `p1_` names a rule in docs/internals/protocol.md.

use stratavore_certs::tls::KeyStatus;
use stratavore_certs::{Identity, PublicKey, Validity};
use stratavore_proto::v1;
use stratavore_proto::v1::RunnerState::Running;
use stratavore_proto::v1::node_message::Message as NodeMessageKind;

use crate::support::{Authority, CLUSTER, Farm, Gateway, alive, now_s, run_order, unique_id, until, within};

#[tokio::test]
async fn a_removed_host_stops_its_runners_and_logs_why() {
    let farm = Farm::joined().await;
    let runner = unique_id();
    let (mut agent, mut control) = farm.agent_with(10, vec![run_order(&runner, 10, "exec sleep 1000")]).await;
    let running = control.wait_for_state(&runner, Running).await;
    control.send(NodeMessageKind::Removed(v1::Removed { reason: "hosts remove".into() })).await;
    assert_eq!(agent.ended().await.code(), Some(20));
    assert!(!alive(running.pid));
    agent.wait_for_log("no longer belongs to the cluster").await;
}

#[tokio::test]
async fn a_revoked_key_stops_the_agent_and_its_runners() {
    let farm = Farm::joined().await;
    let runner = unique_id();
    let (mut agent, mut control) = farm.agent_with(10, vec![run_order(&runner, 10, "exec sleep 1000")]).await;
    let running = control.wait_for_state(&runner, Running).await;
    farm.gateway.set_key_status(KeyStatus::Revoked);
    farm.gateway.accept_handshakes_only();
    control.connection.close(1u32.into(), b"removed");
    assert_eq!(agent.ended().await.code(), Some(20));
    assert!(!alive(running.pid));
}

#[tokio::test]
async fn a_foreign_cluster_and_an_unknown_key_stop_nothing() {
    let farm = Farm::joined().await;
    let runner = unique_id();
    let (mut agent, mut control) = farm.agent_with(10, vec![run_order(&runner, 10, "exec sleep 1000")]).await;
    let running = control.wait_for_state(&runner, Running).await;
    farm.gateway.set_key_status(KeyStatus::Unknown);
    farm.gateway.accept_handshakes_only();
    control.connection.close(0u32.into(), b"restarting");
    agent.wait_for_log("does not know our key").await;
    assert!(agent.is_running() && alive(running.pid));
}

#[tokio::test]
async fn the_agent_rejects_a_node_of_another_ca() {
    let farm = Farm::joined().await;
    let foreign = Authority::new();
    let other = Gateway::start(&foreign.node);
    other.accept_handshakes_only();
    let membership = farm.data_dir().join("agent.json");
    let text = std::fs::read_to_string(&membership).unwrap();
    let moved = text.replace(&farm.gateway.address().to_string(), &other.address().to_string());
    assert_ne!(text, moved);
    std::fs::write(&membership, moved).unwrap();
    let mut agent = farm.agent();
    agent.wait_for_log("no link").await;
    assert!(agent.is_running());
    assert!(!agent.log().contains("welcomed"));
}

#[tokio::test]
async fn a_malformed_frame_closes_only_the_connection() {
    let farm = Farm::joined().await;
    let runner = unique_id();
    let run = run_order(&runner, 10, "exec sleep 1000");
    let (mut agent, mut control) = farm.agent_with(10, vec![run.clone()]).await;
    let running = control.wait_for_state(&runner, Running).await;
    // A length of 2 MiB.
    control.send_raw(&[0x80, 0x80, 0x80, 0x01]).await;
    within("the agent closes the connection", control.connection.closed()).await;
    agent.wait_for_log("exceeds the bound").await;

    let mut control = farm.gateway.accept().await;
    control.welcome(10, vec![run.clone()]).await;
    // Half a frame.
    control.send_raw(&[0x20, 0x0a]).await;
    control.finish();
    within("the agent closes the connection", control.connection.closed()).await;
    agent.wait_for_log("inside a frame").await;

    let mut control = farm.gateway.accept().await;
    control.welcome(10, vec![run]).await;
    assert_eq!(control.hello.runners[0].pid, running.pid);
    assert!(agent.is_running());
}

#[tokio::test]
async fn a_silent_node_is_dialled_again_and_kept_until_the_new_link_answers() {
    let farm = Farm::joined().await;
    let (_agent, old) = farm.agent_with(10, vec![]).await;
    // The old connection answers none of the agent's lease renewals.
    let mut new = farm.gateway.accept().await;
    assert!(new.hello.connection > old.hello.connection);
    assert!(old.connection.close_reason().is_none());
    new.welcome(11, vec![]).await;
    new.serve_until("the old link ends", async { drop(old.connection.closed().await) }).await;
}

#[tokio::test]
async fn a_fenced_host_epoch_is_given_up() {
    let farm = Farm::joined().await;
    let (_agent, mut control) = farm.agent_with(10, vec![]).await;
    let refused = v1::Refused {
        code: "fenced".into(),
        message: "the host epoch has ended".into(),
        ..Default::default()
    };
    control.send(NodeMessageKind::Refused(refused)).await;
    let again = farm.gateway.accept().await;
    assert_eq!(again.hello.host_epoch, None);
}

#[tokio::test]
async fn a_certificate_at_two_thirds_of_its_life_is_renewed_with_the_same_key() {
    let authority = Authority::new();
    let old = Validity::lasting(now_s() - 80 * 86_400, 90 * 86_400);
    let farm = Farm::join(&authority, tempfile::tempdir().unwrap(), Some(old)).await;
    let stored = farm.data_dir().join("pki/host.crt");
    let before = std::fs::read_to_string(&stored).unwrap();
    let (agent, mut control) = farm.agent_with(10, vec![]).await;
    while control.certificates.is_empty() {
        within("the agent requests a new certificate", control.next_reports()).await;
    }
    let key = PublicKey::from_csr(&control.certificates[0].csr_der).unwrap();
    let identity = Identity::Host { cluster: CLUSTER.into(), id: farm.host_id.clone() };
    let validity = Validity::for_identity(&identity, now_s());
    let certificate = authority.ca.issue(&key, &identity, &[], validity).unwrap();
    let response = v1::CertificateResponse {
        certificate_der: certificate.to_vec().into(),
        ca_der: authority.ca.certificate_der().to_vec().into(),
        ..Default::default()
    };
    control.send(NodeMessageKind::Certificate(response)).await;
    until("the new certificate is stored", || {
        std::fs::read_to_string(&stored).is_ok_and(|now| now != before)
    })
    .await;
    agent.kill().await;
    let _agent = farm.agent();
    farm.gateway.accept().await;
}

#[tokio::test]
async fn p1_a_node_of_an_older_incarnation_is_refused() {
    let farm = Farm::joined().await;
    let agent = farm.agent();
    let mut control = farm.gateway.accept().await;
    let newer = v1::Epoch { incarnation: 2, index: 5 };
    let desired = v1::Desired { index: Some(newer), full: true, ..Default::default() };
    let welcome = v1::Welcome { protocol: 1, incarnation: 2, desired: Some(desired), ..Default::default() };
    control.send(NodeMessageKind::Welcome(welcome)).await;
    until("the new incarnation is stored", || {
        std::fs::read_to_string(farm.data_dir().join("seen.json"))
            .is_ok_and(|text| text.contains("\"incarnation\":2"))
    })
    .await;
    control.connection.close(0u32.into(), b"");
    let mut control = farm.gateway.accept().await;
    control.welcome(99, vec![]).await;
    agent.wait_for_log("refuses to return to an older state of the cluster").await;
}
