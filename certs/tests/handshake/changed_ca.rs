//! Handshakes after a cluster changes its CA because a removed node kept the old key: which peers can still connect, and which are no
//! longer trusted.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use stratavore_certs::tls::{self, KeyStatus, Refusal, ServerError};
use stratavore_certs::{Ca, Credentials, KeyPair, SpkiHash, Validity};

use crate::{CLUSTER, Outcome, credentials, host, meet, node, now, saying, user};

/// A node that was a member under each of these CAs, newest first.
fn node_of(id: u64, cas: &[&Ca]) -> Credentials {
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

async fn calls(client: &Credentials, server: &Credentials) -> Outcome {
    let registry = saying(KeyStatus::Admit);
    meet(tls::grpc_server(server, registry).unwrap(), tls::grpc_client(client).unwrap()).await
}

#[tokio::test]
async fn p18_whoever_has_heard_of_the_new_ca_believes_no_node_of_the_former_one() {
    let [first, second] = cas();
    let own = node_of(1, &[&second, &first]);
    let alice = credentials(&first, &user());
    let outcome = calls(&alice, &own).await;
    outcome.client.unwrap();
    // The handshake itself says that there is another one.
    let present = tls::present_ca(&outcome.chain).unwrap();
    assert_eq!(present, second.certificate_der());
    let follows = alice.trusting(present).unwrap();
    calls(&follows, &own).await.client.unwrap();
    let fake = credentials(&first, &node(1));
    calls(&alice, &fake).await.client.unwrap();
    assert_eq!(calls(&follows, &fake).await.refusal(), Refusal::ForeignServer);
}

#[tokio::test]
async fn tokens_pin_the_present_ca_and_no_former_one() {
    let [first, second] = cas();
    let server = tls::join_server(&node_of(1, &[&second, &first])).unwrap();
    let join = |ca: &Ca| tls::join_client(ca.pin(), &CLUSTER[..8]).unwrap();
    meet(server.clone(), join(&second)).await.client.unwrap();
    let refusal = meet(server, join(&first)).await.refusal();
    assert_eq!(refusal, Refusal::Server(ServerError::Pin { pin: first.pin() }));
}

#[tokio::test]
async fn nodes_that_know_different_cas_meet_by_one_that_both_know() {
    let [first, second, third] = cas();
    let [late, present] = [node_of(1, &[&second, &first]), node_of(2, &[&third, &second, &first])];
    for (client, server, id) in [(&late, &present, 2), (&present, &late, 1)] {
        let server = tls::raft_server(server, saying(KeyStatus::Admit)).unwrap();
        meet(server, tls::raft_client(client, id).unwrap()).await.client.unwrap();
    }
}

#[tokio::test]
async fn an_agent_believes_the_keys_in_its_list_whoever_certified_them() {
    let [first, second] = cas();
    let machine = credentials(&first, &host()).trusting(second.certificate_der()).unwrap();
    // From a backup taken before the change.
    let restored = credentials(&first, &node(9));
    let meet_trusting = async |keys: Option<Vec<SpkiHash>>| {
        let server = tls::quic_server(&restored, saying(KeyStatus::Admit)).unwrap();
        meet(server, tls::quic_client(&machine, keys).unwrap()).await
    };
    meet_trusting(Some(vec![restored.spki()])).await.client.unwrap();
    let unlisted = meet_trusting(Some(vec![SpkiHash([0; 32])])).await.refusal();
    assert_eq!(unlisted, Refusal::Server(ServerError::Untrusted { id: 9 }));
    assert_eq!(meet_trusting(None).await.refusal(), Refusal::ForeignServer);
}

/// Names no CA, like programs of the first release. Accepts any server, to see which certificates it presents.
#[derive(Debug)]
struct NamesNone;

impl ServerCertVerifier for NamesNone {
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
async fn p22_whoever_names_no_ca_is_shown_the_first_one() {
    let [first, second, third] = cas();
    let own = node_of(1, &[&third, &second, &first]);
    let mut old = ClientConfig::clone(&tls::grpc_client(&credentials(&first, &user())).unwrap());
    old.dangerous().set_certificate_verifier(Arc::new(NamesNone));
    let server = tls::grpc_server(&own, saying(KeyStatus::Admit)).unwrap();
    let outcome = meet(server, Arc::new(old)).await;
    outcome.client.unwrap();
    assert_eq!(outcome.chain[1], *first.certificate_der());
}
