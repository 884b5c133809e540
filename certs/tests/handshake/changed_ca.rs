//! Handshakes after a cluster changes its CA because a removed node kept the old key: which peers can still connect, and which are no
//! longer trusted.
//!
//! A token's "pin" is the hash of the CA's key. Prefixes such as `p18_` name rules in docs/internals/protocol.md.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use stratavore_certs::tls::{self, KeyStatus, Refusal, ServerError};
use stratavore_certs::{Ca, Credentials, KeyPair, SpkiHash, Validity};

use crate::{CLUSTER, Outcome, credentials, handshake, host, node, now, registry_answering, user};

/// A node that was a member under each of these CAs, newest first.
fn node_certified_by(id: u64, cas: &[&Ca]) -> Credentials {
    let (key, identity) = (KeyPair::generate().unwrap(), node(id));
    let mut certified = cas.iter().map(|ca| {
        let validity = Validity::for_identity(&identity, now());
        let certificate = ca.issue(&key.public(), &identity, &[], validity).unwrap();
        Credentials::new(ca.certificate_der(), &certificate, key.copy().unwrap()).unwrap()
    });
    let newest = certified.next().unwrap();
    newest.with_former(certified.collect())
}

fn cas<const N: usize>() -> [Ca; N] {
    std::array::from_fn(|_| Ca::generate(CLUSTER, now()).unwrap())
}

async fn grpc_handshake(client: &Credentials, server: &Credentials) -> Outcome {
    let registry = registry_answering(KeyStatus::Admit);
    handshake(tls::grpc_server(server, registry).unwrap(), tls::grpc_client(client).unwrap()).await
}

#[tokio::test]
async fn p18_a_client_that_trusts_the_new_ca_refuses_nodes_of_the_former_one() {
    let [first, second] = cas();
    let own = node_certified_by(1, &[&second, &first]);
    let alice = credentials(&first, &user());
    let outcome = grpc_handshake(&alice, &own).await;
    outcome.client.unwrap();
    // The server's chain tells the client about the new CA.
    let current_ca = tls::ca_of_chain(&outcome.chain).unwrap();
    assert_eq!(current_ca, second.certificate_der());
    let updated_alice = alice.with_trusted_ca(current_ca).unwrap();
    grpc_handshake(&updated_alice, &own).await.client.unwrap();
    let fake = credentials(&first, &node(1));
    grpc_handshake(&alice, &fake).await.client.unwrap();
    assert_eq!(grpc_handshake(&updated_alice, &fake).await.refusal(), Refusal::ForeignServer);
}

#[tokio::test]
async fn joining_needs_the_pin_of_the_current_ca() {
    let [first, second] = cas();
    let server = tls::join_server(&node_certified_by(1, &[&second, &first])).unwrap();
    let join = |ca: &Ca| tls::join_client_config(ca.pin(), &CLUSTER[..8]).unwrap();
    handshake(server.clone(), join(&second)).await.client.unwrap();
    let refusal = handshake(server, join(&first)).await.refusal();
    assert_eq!(refusal, Refusal::Server(ServerError::Pin { pin: first.pin() }));
}

#[tokio::test]
async fn nodes_with_different_newest_cas_connect_through_a_common_one() {
    let [first, second, third] = cas();
    let [outdated, current] =
        [node_certified_by(1, &[&second, &first]), node_certified_by(2, &[&third, &second, &first])];
    for (client, server, id) in [(&outdated, &current, 2), (&current, &outdated, 1)] {
        let server = tls::raft_server(server, registry_answering(KeyStatus::Admit)).unwrap();
        handshake(server, tls::raft_client(client, id).unwrap()).await.client.unwrap();
    }
}

#[tokio::test]
async fn an_agent_trusts_the_keys_in_its_list_regardless_of_issuer() {
    let [first, second] = cas();
    let machine = credentials(&first, &host()).with_trusted_ca(second.certificate_der()).unwrap();
    // A node restored from a backup that was taken before the CA changed.
    let restored = credentials(&first, &node(9));
    let handshake_trusting = async |keys: Option<Vec<SpkiHash>>| {
        let server = tls::quic_server(&restored, registry_answering(KeyStatus::Admit)).unwrap();
        handshake(server, tls::quic_client(&machine, keys).unwrap()).await
    };
    handshake_trusting(Some(vec![restored.spki()])).await.client.unwrap();
    let unlisted = handshake_trusting(Some(vec![SpkiHash([0; 32])])).await.refusal();
    assert_eq!(unlisted, Refusal::Server(ServerError::Untrusted { id: 9 }));
    assert_eq!(handshake_trusting(None).await.refusal(), Refusal::ForeignServer);
}

/// Sends no CA names, like most gRPC libraries. Accepts any server, to see which certificates it presents.
#[derive(Debug)]
struct VerifierWithoutCaNames;

impl ServerCertVerifier for VerifierWithoutCaNames {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256]
    }
}

#[tokio::test]
async fn p22_a_client_that_names_no_ca_gets_the_chain_of_the_first_one() {
    let [first, second, third] = cas();
    let own = node_certified_by(1, &[&third, &second, &first]);
    let mut old = ClientConfig::clone(&tls::grpc_client(&credentials(&first, &user())).unwrap());
    old.dangerous().set_certificate_verifier(Arc::new(VerifierWithoutCaNames));
    let server = tls::grpc_server(&own, registry_answering(KeyStatus::Admit)).unwrap();
    let outcome = handshake(server, Arc::new(old)).await;
    outcome.client.unwrap();
    assert_eq!(outcome.chain[1], *first.certificate_der());
}
