//! Tests the change of the cluster's CA after a node is removed. The removed node still has the old CA key in its log,
//! so certificates signed with that key must soon be refused, without disturbing the remaining members.

use std::fs;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use stratavore_certs::{Ca, Credentials, Identity, KeyPair, Validity, tls};
use stratavore_chaos::eventually::{SOON, eventually, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan};
use stratavore_chaos::processes::is_alive;
use stratavore_chaos::ran::run;
use stratavore_chaos::{api, wire};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

/// The preface that starts every HTTP/2 connection.
const HTTP2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// In PKCS #8 every P-256 key begins with the same bytes: version and algorithm.
const KEY_HEAD_BYTES: usize = 27;

/// Extracts the cluster's CA, including its key, from a node's log.
fn ca_kept_in(node: &Path) -> Ca {
    let own = Credentials::load(&node.join("pki"), "node").expect("the node's credentials");
    let (head, length) = (&own.key().pkcs8_der()[..KEY_HEAD_BYTES], own.key().pkcs8_der().len());
    for file in fs::read_dir(node.join("raft-log")).expect("list the log") {
        let bytes = fs::read(file.expect("a file").path()).unwrap_or_default();
        let ca_at = |key: &[u8]| key.starts_with(head).then(|| Ca::from_parts(own.ca_der(), key).ok())?;
        if let Some(ca) = bytes.windows(length).find_map(ca_at) {
            return ca;
        }
    }
    panic!("no CA key in {}", node.display());
}

/// Credentials forged with the CA's key.
fn forged(ca: &Ca, identity: &str) -> Credentials {
    let identity: Identity = identity.parse().expect("an identity");
    let key = KeyPair::generate().expect("a key");
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock").as_secs();
    let validity = Validity::for_identity(&identity, now);
    let certificate = ca.issue(&key.public(), &identity, &[], validity).expect("a certificate");
    Credentials::new(ca.certificate_der(), &certificate, key).expect("credentials")
}

/// Checks that every port that requires a certificate refuses the credentials `who`.
async fn is_refused_everywhere(farm: &LocalFarm, who: &Credentials) {
    let ports = farm.ports();
    for port in [ports.grpc, ports.raft] {
        let fate = wire::encrypted(port, tls::grpc_client(who).expect("TLS"), HTTP2).await;
        assert!(fate.is_over(), "{} is served at port {port}", who.identity());
    }
    let fate = wire::quic(ports.quic, who, b"x").await.expect("a QUIC client");
    assert!(fate.is_over(), "{} is served at the agents' port", who.identity());
}

/// Runs commands until the context trusts a CA other than `former`; returns that CA.
#[track_caller]
fn await_new_ca(farm: &LocalFarm, context: &Path, former: &Ca) -> Vec<u8> {
    eventually("the context to trust another CA", SOON, || {
        run(&mut farm.cli_command_as(context, &["status"])).ok();
        let trusted = api::credentials(context).expect("credentials").ca_der().clone();
        if trusted == *former.certificate_der() { Err("it does not") } else { Ok(trusted.to_vec()) }
    })
}

/// Checks that a client rejects a server that presents the credentials `fake`.
#[track_caller]
fn assert_client_rejects(farm: &LocalFarm, context: &Path, fake: &Credentials) {
    // The server asks for no certificate, so any client that trusts it gets through.
    let acceptor = TlsAcceptor::from(tls::join_server(fake).expect("TLS"));
    let runtime = api::runtime();
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a port");
    let address = listener.local_addr().expect("its address").to_string();
    runtime.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(acceptor.accept(stream));
        }
    });
    run(&mut farm.cli_command_as(context, &["--cluster", &address, "status"]))
        .refused(4, &["belongs to another cluster"]);
}

fn trusts(pki: &Path, name: &str) -> Vec<u8> {
    Credentials::load(pki, name).expect("credentials").ca_der().to_vec()
}

#[test]
fn p18_certificates_forged_with_a_removed_nodes_ca_key_are_refused() {
    let mut farm = Plan::default().agents(1).start();
    farm.project("demo");
    let pid = farm.pid_of(&farm.running("demo", &[], &["sleep", "1000000"]));
    let removed = farm.add_node();
    // The context of a user who runs no command while the CA changes.
    let away = farm.path("away.yaml");
    fs::copy(farm.admin_context(), &away).expect("copy a context");
    let old_token = farm.token("host", &[]);

    farm.cli(&["cluster", "remove", &farm.node_id(removed)]).ok();
    farm.nodes[removed].process.as_mut().expect("a started node").wait();
    let ca = ca_kept_in(&farm.nodes[removed].data);
    let admin = farm.admin_context();
    await_new_ca(&farm, &admin, &ca);
    assert!(farm.events().iter().any(|event| event["type"] == "cluster.ca_changed"));

    let cluster = api::context(&admin).expect("a context").cluster_id;
    api::runtime().block_on(async {
        for who in ["node/1", "node/2", "node/99", "host/0123456789", "user/admin", "user/mallory"] {
            is_refused_everywhere(&farm, &forged(&ca, &format!("spiffe://{cluster}/{who}"))).await;
        }
    });
    let fake = forged(&ca, &format!("spiffe://{cluster}/node/1"));
    assert_client_rejects(&farm, &admin, &fake);
    farm.try_join("late", &farm.path("late"), &old_token, &[])
        .refused(4, &["another ca since the token was made"]);

    // The user who was away is admitted, and learns of the new CA.
    let new_ca = await_new_ca(&farm, &away, &ca);
    assert_client_rejects(&farm, &away, &fake);

    // Nodes and hosts start again, and new ones join.
    farm.add_node();
    farm.stop_node_at(0);
    farm.start_node();
    farm.kill_agent(0);
    farm.start_agent(0);
    assert!(is_alive(pid));
    eventually_true("the host to trust the new CA", SOON, || {
        trusts(&farm.agents[0].data.join("pki"), "host") == new_ca
    });
    farm.join_agent("host-1", &farm.path("a1"));
    farm.start_agent(1);
    farm.running("demo", &["--host", "host-1"], &["sleep", "1000000"]);

    // The CA change survives a backup and restore.
    let nodes = farm.nodes.len();
    let backup = farm.path("backup");
    farm.cli(&["cluster", "snapshot", &backup.to_string_lossy()]).ok();
    eventually_true("the agents to know the backup's node", SOON, || {
        farm.agents.iter().all(|agent| {
            let trust = fs::read_to_string(agent.data.join("trust.json")).unwrap_or_default();
            let trust: serde_json::Value = serde_json::from_str(&trust).unwrap_or_default();
            trust["trusted"].as_array().map_or(0, Vec::len) >= nodes
        })
    });
    for at in [0, nodes - 1] {
        farm.kill_node_at(at);
    }
    fs::rename(farm.node_data(), farm.path("lost")).expect("lose a disk");
    farm.nodes.truncate(1);
    farm.try_restore(&backup, &[]).ok();
    farm.start_node();
    farm.await_host("host-0", "ready");
    farm.await_host("host-1", "ready");
    run(&mut farm.cli_command_as(&away, &["status"])).ok();
    assert!(is_alive(pid));
}
