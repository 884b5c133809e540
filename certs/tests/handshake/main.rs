//! Runs real TLS handshakes in memory, to test which peers are admitted and which error a rejected peer gets. The "registry" is the
//! cluster's list of admitted keys, and a "pin" is the hash of the CA's key that a join token carries.

#![allow(clippy::unwrap_used, reason = "the lint's exemption for tests misses their builders")]

mod changed_ca;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, HandshakeKind, ServerConfig};
use stratavore_certs::tls::{self, Admission, KeyStatus, Peer, Refusal, ServerError};
use stratavore_certs::{Ca, Credentials, Identity, KeyPair, SpkiHash, Validity};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio_rustls::{TlsAcceptor, TlsConnector};

const CLUSTER: &str = "0123456789abcdef";
const SECRET: &[u8] = b"the secret of a join token";

#[expect(clippy::disallowed_methods, reason = "the TLS library goes by the real clock")]
fn now() -> u64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs()
}

fn node(id: u64) -> Identity {
    Identity::Node { cluster: CLUSTER.into(), id }
}

fn host() -> Identity {
    Identity::Host { cluster: CLUSTER.into(), id: "0123456789".into() }
}

fn user() -> Identity {
    Identity::User { cluster: CLUSTER.into(), name: "alice".into() }
}

fn issue(ca: &Ca, identity: &Identity, validity: Validity) -> Credentials {
    let key = KeyPair::generate().unwrap();
    let certificate = ca.issue(&key.public(), identity, &[], validity).unwrap();
    Credentials::new(ca.certificate_der(), &certificate, key).unwrap()
}

fn credentials(ca: &Ca, identity: &Identity) -> Credentials {
    issue(ca, identity, Validity::for_identity(identity, now()))
}

/// Gives everybody the same answer and counts how often it was asked.
struct Registry {
    answer: KeyStatus,
    asked: AtomicUsize,
}

impl Admission for Registry {
    fn admit(&self, _: &Identity, _: &SpkiHash) -> KeyStatus {
        self.asked.fetch_add(1, Ordering::SeqCst);
        self.answer
    }
}

fn registry_answering(answer: KeyStatus) -> Arc<Registry> {
    Arc::new(Registry { answer, asked: AtomicUsize::new(0) })
}

/// What each side saw. The client sends [`SECRET`] as soon as its handshake is done and then waits for one byte, which
/// the server sends only after it has verified the client.
struct Outcome {
    client: Result<(), std::io::Error>,
    server: Result<Vec<u8>, std::io::Error>,
    peer: Option<Peer>,
    kinds: [Option<HandshakeKind>; 2],
    /// The certificates that the server presented.
    chain: Vec<CertificateDer<'static>>,
}

impl Outcome {
    #[track_caller]
    fn refusal(&self) -> Refusal {
        assert!(self.server.is_err(), "the server accepted the client and received {:?}", self.server);
        let error = self.client.as_ref().expect_err("the client was let in");
        Refusal::find(error).unwrap_or_else(|| panic!("no TLS refusal in {error:?}"))
    }
}

async fn handshake(server: Arc<ServerConfig>, client: Arc<ClientConfig>) -> Outcome {
    let (client_io, server_io) = duplex(64 * 1024);
    let (client_result, (server, peer, server_kind)) =
        tokio::join!(call(client, client_io), answer(server, server_io));
    let (client, client_kind, chain) = client_result;
    Outcome { client, server, peer, kinds: [client_kind, server_kind], chain }
}

async fn call(
    config: Arc<ClientConfig>,
    wire: DuplexStream,
) -> (std::io::Result<()>, Option<HandshakeKind>, Vec<CertificateDer<'static>>) {
    let mut stream = match TlsConnector::from(config).connect(tls::server_name(), wire).await {
        Ok(stream) => stream,
        Err(error) => return (Err(error), None, Vec::new()),
    };
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
    let result = async {
        stream.write_all(SECRET).await?;
        stream.flush().await?;
        stream.read_u8().await.map(|_| ())
    }
    .await;
    (result, stream.get_ref().1.handshake_kind(), chain)
}

async fn answer(
    config: Arc<ServerConfig>,
    wire: DuplexStream,
) -> (std::io::Result<Vec<u8>>, Option<Peer>, Option<HandshakeKind>) {
    let mut stream = match TlsAcceptor::from(config).accept(wire).await {
        Ok(stream) => stream,
        Err(error) => return (Err(error), None, None),
    };
    let (peer, kind) = {
        let connection = stream.get_ref().1;
        (Peer::of_chain(connection.peer_certificates()).ok(), connection.handshake_kind())
    };
    let mut received = vec![0; SECRET.len()];
    let result = async {
        stream.read_exact(&mut received).await?;
        stream.write_u8(1).await?;
        stream.flush().await
    }
    .await;
    (result.map(|()| received), peer, kind)
}

struct Cluster {
    ca: Ca,
    node: Credentials,
}

impl Cluster {
    fn new() -> Self {
        let ca = Ca::generate(CLUSTER, now()).unwrap();
        let node = credentials(&ca, &node(1));
        Self { ca, node }
    }
}

#[tokio::test]
async fn each_port_admits_its_kinds_of_identity_and_identifies_the_peer() {
    let Cluster { ca, node: own } = Cluster::new();
    let [alice, machine, second] = [user(), host(), node(2)].map(|identity| credentials(&ca, &identity));
    let registry = || registry_answering(KeyStatus::Admit);
    let cases = [
        (tls::grpc_server(&own, registry()).unwrap(), tls::grpc_client(&alice).unwrap(), &alice),
        (tls::grpc_server(&own, registry()).unwrap(), tls::grpc_client(&second).unwrap(), &second),
        (tls::raft_server(&own, registry()).unwrap(), tls::raft_client(&second, 1).unwrap(), &second),
        (tls::quic_server(&own, registry()).unwrap(), tls::quic_client(&machine, None).unwrap(), &machine),
    ];
    for (server, client, who) in cases {
        let outcome = handshake(server, client).await;
        outcome.client.unwrap();
        assert_eq!(outcome.server.unwrap(), SECRET);
        assert_eq!(outcome.peer, Some(Peer { identity: who.identity().clone(), spki: who.spki() }));
    }
}

#[tokio::test]
async fn each_port_refuses_the_wrong_kind_of_identity() {
    let Cluster { ca, node: own } = Cluster::new();
    let [alice, machine, second] = [user(), host(), node(2)].map(|identity| credentials(&ca, &identity));
    let registry = || registry_answering(KeyStatus::Admit);
    let cases = [
        (tls::grpc_server(&own, registry()).unwrap(), tls::grpc_client(&machine).unwrap()),
        (tls::raft_server(&own, registry()).unwrap(), tls::raft_client(&alice, 1).unwrap()),
        (tls::raft_server(&own, registry()).unwrap(), tls::raft_client(&machine, 1).unwrap()),
        (tls::quic_server(&own, registry()).unwrap(), tls::quic_client(&alice, None).unwrap()),
        (tls::quic_server(&own, registry()).unwrap(), tls::quic_client(&second, None).unwrap()),
    ];
    for (server, client) in cases {
        assert_eq!(handshake(server, client).await.refusal(), Refusal::WrongKind);
    }
}

#[tokio::test]
async fn a_removed_key_sees_alert_44_and_an_unknown_one_does_not() {
    let Cluster { ca, node: own } = Cluster::new();
    let machine = credentials(&ca, &host());
    for (answer, expected) in
        [(KeyStatus::Revoked, Refusal::Revoked), (KeyStatus::Unknown, Refusal::UnknownKey)]
    {
        let outcome = handshake(
            tls::quic_server(&own, registry_answering(answer)).unwrap(),
            tls::quic_client(&machine, None).unwrap(),
        )
        .await;
        assert_eq!(outcome.refusal(), expected);
    }
    assert_eq!(Refusal::from_alert(44), Refusal::Revoked);
}

#[tokio::test]
async fn a_foreign_ca_is_refused_by_both_sides() {
    let (ours, theirs) = (Cluster::new(), Cluster::new());
    let foreign_user = credentials(&theirs.ca, &user());
    // The client checks the server's certificate first, so here the client refuses.
    let registry = registry_answering(KeyStatus::Admit);
    let server = tls::grpc_server(&ours.node, registry.clone()).unwrap();
    let outcome = handshake(server, tls::grpc_client(&foreign_user).unwrap()).await;
    assert_eq!(outcome.refusal(), Refusal::ForeignServer);
    // A client that trusts our server but has a certificate from the other cluster.
    let server = tls::grpc_server(&ours.node, registry.clone()).unwrap();
    let outcome = handshake(server, client_presenting(&foreign_user, &ours.node)).await;
    assert_eq!(outcome.refusal(), Refusal::OtherCluster);
    assert_eq!(registry.asked.load(Ordering::SeqCst), 0, "the registry is asked about verified chains only");
}

/// A client that trusts the cluster of `trusting` but shows the certificate of `shown`.
fn client_presenting(shown: &Credentials, trusting: &Credentials) -> Arc<ClientConfig> {
    let mut config = ClientConfig::clone(&tls::grpc_client(trusting).unwrap());
    let key = rustls::pki_types::PrivatePkcs8KeyDer::from(shown.key().pkcs8_der().to_vec());
    let signing = rustls::crypto::aws_lc_rs::sign::any_ecdsa_type(&key.into()).unwrap();
    let certified = rustls::sign::CertifiedKey::new(vec![shown.certificate_der().clone()], signing);
    // Present this certificate regardless of the issuers that the server names.
    config.client_auth_cert_resolver = Arc::new(rustls::sign::SingleCertAndKey::from(certified));
    Arc::new(config)
}

#[tokio::test]
async fn another_cluster_under_the_same_ca_is_refused() {
    let Cluster { ca, node: own } = Cluster::new();
    let elsewhere = Identity::User { cluster: "zzzzzzzzzzzzzzzz".into(), name: "alice".into() };
    let foreign_user = credentials(&ca, &elsewhere);
    let server = tls::grpc_server(&own, registry_answering(KeyStatus::Admit)).unwrap();
    assert_eq!(
        handshake(server, client_presenting(&foreign_user, &own)).await.refusal(),
        Refusal::OtherCluster
    );
    let server = tls::grpc_server(&own, registry_answering(KeyStatus::Admit)).unwrap();
    let refusal = handshake(server, tls::grpc_client(&foreign_user).unwrap()).await.refusal();
    assert!(matches!(refusal, Refusal::Server(ServerError::NotANode { .. })), "{refusal:?}");
}

/// Validity periods of a peer that was away for too long, and of a peer whose clock, or whose issuer's clock, is wrong.
const EXPIRED_AND_NOT_YET_VALID: [fn() -> Validity; 2] = [
    || Validity { not_before_unix_s: now() - 1000, not_after_unix_s: now() - 500 },
    || Validity { not_before_unix_s: now() + 500, not_after_unix_s: now() + 1000 },
];

#[tokio::test]
async fn a_registered_key_is_admitted_regardless_of_certificate_dates() {
    let Cluster { ca, node: own } = Cluster::new();
    for validity in EXPIRED_AND_NOT_YET_VALID {
        let [alice, machine, second] = [user(), host(), node(2)].map(|who| issue(&ca, &who, validity()));
        let server = issue(&ca, &node(1), validity());
        for own in [&own, &server] {
            let registry = || registry_answering(KeyStatus::Admit);
            let trusted = Some(vec![own.spki()]);
            let cases = [
                (tls::grpc_server(own, registry()).unwrap(), tls::grpc_client(&alice).unwrap()),
                (tls::raft_server(own, registry()).unwrap(), tls::raft_client(&second, 1).unwrap()),
                (tls::quic_server(own, registry()).unwrap(), tls::quic_client(&machine, trusted).unwrap()),
                (
                    tls::join_server(own).unwrap(),
                    tls::join_client_config(own.pin().unwrap(), &CLUSTER[..8]).unwrap(),
                ),
            ];
            for (server, client) in cases {
                let outcome = handshake(server, client).await;
                outcome.client.unwrap();
                assert_eq!(outcome.server.unwrap(), SECRET);
            }
        }
        let server = tls::grpc_server(&own, registry_answering(KeyStatus::Revoked)).unwrap();
        let removed = handshake(server, tls::grpc_client(&alice).unwrap()).await.refusal();
        assert_eq!(removed, Refusal::Revoked, "the registry must still be checked");
    }
}

#[tokio::test]
async fn a_raft_client_refuses_a_node_that_it_did_not_dial() {
    let Cluster { ca, node: own } = Cluster::new();
    let second = credentials(&ca, &node(2));
    let server = tls::raft_server(&own, registry_answering(KeyStatus::Admit)).unwrap();
    let refusal = handshake(server, tls::raft_client(&second, 3).unwrap()).await.refusal();
    assert_eq!(refusal, Refusal::Server(ServerError::OtherNode { expected: 3, found: 1 }));
}

#[tokio::test]
async fn agents_accept_listed_nodes_only() {
    let Cluster { ca, node: own } = Cluster::new();
    let machine = credentials(&ca, &host());
    let server = || tls::quic_server(&own, registry_answering(KeyStatus::Admit)).unwrap();
    let listed = tls::quic_client(&machine, Some(vec![SpkiHash([0; 32]), own.spki()])).unwrap();
    handshake(server(), listed).await.client.unwrap();
    let unlisted = tls::quic_client(&machine, Some(vec![SpkiHash([0; 32])])).unwrap();
    let refusal = handshake(server(), unlisted).await.refusal();
    assert_eq!(refusal, Refusal::Server(ServerError::Untrusted { id: 1 }));
}

#[tokio::test]
async fn only_nodes_can_be_servers() {
    let Cluster { ca, node: own } = Cluster::new();
    let [alice, machine] = [user(), host()].map(|identity| credentials(&ca, &identity));
    for fake in [&machine, &alice] {
        // The certificate of a host or user is not valid for server authentication.
        let server = tls::grpc_server(fake, registry_answering(KeyStatus::Admit)).unwrap();
        let outcome = handshake(server, tls::grpc_client(&alice).unwrap()).await;
        assert_eq!(outcome.refusal(), Refusal::ForeignServer);
        let server = tls::join_server(fake).unwrap();
        let client = tls::join_client_config(own.pin().unwrap(), &CLUSTER[..8]).unwrap();
        assert_eq!(handshake(server, client).await.refusal(), Refusal::ForeignServer);
    }
}

#[tokio::test]
async fn joining_needs_the_pin_and_no_certificate() {
    let Cluster { node: own, .. } = Cluster::new();
    let client = tls::join_client_config(own.pin().unwrap(), &CLUSTER[..8]).unwrap();
    let outcome = handshake(tls::join_server(&own).unwrap(), client).await;
    outcome.client.unwrap();
    assert_eq!(outcome.server.unwrap(), SECRET);
    assert_eq!(outcome.peer, None);
}

#[tokio::test]
async fn a_wrong_pin_ends_the_handshake_before_anything_is_sent() {
    let (ours, theirs) = (Cluster::new(), Cluster::new());
    let pin = ours.node.pin().unwrap();
    let client = tls::join_client_config(pin, &CLUSTER[..8]).unwrap();
    let outcome = handshake(tls::join_server(&theirs.node).unwrap(), client).await;
    // `refusal` also asserts that the server's side failed, so the server received no byte of the secret.
    assert_eq!(outcome.refusal(), Refusal::Server(ServerError::Pin { pin }));
}

#[tokio::test]
async fn showing_the_pinned_ca_does_not_help_a_server_it_did_not_certify() {
    let (ours, theirs) = (Cluster::new(), Cluster::new());
    let pin = ours.node.pin().unwrap();
    // The CA certificate is public: anybody can append it to a chain of their own.
    let key = rustls::pki_types::PrivatePkcs8KeyDer::from(theirs.node.key().pkcs8_der().to_vec());
    let chain = vec![theirs.node.certificate_der().clone(), ours.ca.certificate_der().clone()];
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut fake = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(chain, key.into())
        .unwrap();
    fake.alpn_protocols = vec![tls::ALPN_HTTP2.to_vec()];
    let client = tls::join_client_config(pin, &CLUSTER[..8]).unwrap();
    assert_eq!(handshake(Arc::new(fake), client).await.refusal(), Refusal::ForeignServer);
}

#[tokio::test]
async fn a_token_of_another_cluster_under_the_same_ca_is_refused() {
    let Cluster { node: own, .. } = Cluster::new();
    let client = tls::join_client_config(own.pin().unwrap(), "zzzzzzzz").unwrap();
    let refusal = handshake(tls::join_server(&own).unwrap(), client).await.refusal();
    assert!(matches!(refusal, Refusal::Server(ServerError::NotANode { .. })), "{refusal:?}");
}

#[tokio::test]
async fn the_raft_port_refuses_a_client_without_a_certificate() {
    let Cluster { node: own, .. } = Cluster::new();
    let client = tls::join_client_config(own.pin().unwrap(), &CLUSTER[..8]).unwrap();
    let server = tls::raft_server(&own, registry_answering(KeyStatus::Admit)).unwrap();
    assert_eq!(handshake(server, client).await.refusal(), Refusal::CertificateRequired);
}

#[tokio::test]
async fn connecting_to_the_wrong_port_gives_a_protocol_error() {
    let Cluster { ca, node: own } = Cluster::new();
    let machine = credentials(&ca, &host());
    let server = tls::grpc_server(&own, registry_answering(KeyStatus::Admit)).unwrap();
    let outcome = handshake(server, tls::quic_client(&machine, None).unwrap()).await;
    assert_eq!(outcome.refusal(), Refusal::Protocol);
}

#[tokio::test]
async fn every_handshake_is_a_full_one_and_asks_the_registry() {
    let Cluster { ca, node: own } = Cluster::new();
    let alice = credentials(&ca, &user());
    let registry = registry_answering(KeyStatus::Admit);
    let server = tls::grpc_server(&own, registry.clone()).unwrap();
    // A client that would resume its session if the server sent it a ticket.
    let mut resuming = ClientConfig::clone(&tls::grpc_client(&alice).unwrap());
    resuming.resumption = rustls::client::Resumption::in_memory_sessions(8);
    let resuming = Arc::new(resuming);
    for round in 1..=3 {
        let outcome = handshake(server.clone(), resuming.clone()).await;
        outcome.client.unwrap();
        for kind in outcome.kinds {
            assert!(matches!(kind, Some(HandshakeKind::Full)), "round {round}: {kind:?}");
        }
        assert_eq!(registry.asked.load(Ordering::SeqCst), round);
    }
}

/// A ClientHello that offers TLS 1.2 with one ECDSA suite and nothing newer.
fn hello_of_tls12() -> Vec<u8> {
    let extensions: &[u8] = &[
        0x00, 0x0a, 0x00, 0x04, 0x00, 0x02, 0x00, 0x17, // supported_groups: secp256r1
        0x00, 0x0b, 0x00, 0x02, 0x01, 0x00, // ec_point_formats: uncompressed
        0x00, 0x0d, 0x00, 0x04, 0x00, 0x02, 0x04, 0x03, // signature_algorithms: ecdsa_secp256r1_sha256
        0x00, 0x17, 0x00, 0x00, // extended_master_secret
    ];
    let mut body = vec![0x03, 0x03];
    body.extend([7; 32]); // random
    body.push(0); // no session id
    body.extend([0x00, 0x02, 0xc0, 0x2b]); // ECDHE-ECDSA-AES128-GCM-SHA256
    body.extend([0x01, 0x00]); // no compression
    body.extend(u16::try_from(extensions.len()).unwrap().to_be_bytes());
    body.extend(extensions);
    let length = u16::try_from(body.len()).unwrap();
    let mut record = vec![0x16, 0x03, 0x01];
    record.extend((length + 4).to_be_bytes());
    record.extend([0x01, 0x00]);
    record.extend(length.to_be_bytes());
    record.extend(body);
    record
}

#[tokio::test]
async fn tls12_is_refused() {
    let Cluster { node: own, .. } = Cluster::new();
    for server in [
        tls::join_server(&own).unwrap(),
        tls::grpc_server(&own, registry_answering(KeyStatus::Admit)).unwrap(),
    ] {
        let (mut client_io, server_io) = duplex(64 * 1024);
        let client = async {
            client_io.write_all(&hello_of_tls12()).await.unwrap();
            let mut alert = [0; 7];
            client_io.read_exact(&mut alert).await.unwrap();
            alert
        };
        let (alert, (accepted, ..)) = tokio::join!(client, answer(server, server_io));
        assert!(accepted.is_err());
        // Record type alert, level fatal, protocol_version.
        assert_eq!((alert[0], alert[5], alert[6]), (21, 2, 70), "{alert:?}");
    }
}
