//! Fuzzes certificates and signing requests from unauthenticated peers. Signatures are checked by the handshake.

use rustls::pki_types::CertificateDer;
use stratavore_certs::{Identity, PublicKey, SpkiHash};

use crate::fuzz::{Form, Target, hash};

pub(super) const TARGET: Target = Target {
    name: "certificate",
    about: "certificates and signing requests: one identity, with one spelling, or a refusal",
    form: Form::Text(&[
        "spiffe://",
        "/node/",
        "/host/",
        "/user/",
        "0",
        "0123456789abcdef",
        "\x06\x03U\x1d\x11",
    ]),
    run,
    examples,
};

fn run(input: &[u8]) -> u64 {
    let certificate = CertificateDer::from(input);
    let identity = match Identity::from_certificate(&certificate) {
        Ok(identity) => {
            assert_eq!(identity.to_string().parse::<Identity>().ok(), Some(identity));
            1
        }
        Err(error) => hash(&error.to_string().bytes().take(32).collect::<Vec<u8>>()),
    };
    let key = u64::from(SpkiHash::of_certificate(&certificate).is_ok());
    let request = u64::from(PublicKey::from_csr(input).is_ok());
    identity ^ key << 1 ^ request << 2
}

fn examples() -> Vec<Vec<u8>> {
    examples_of_a_ca().unwrap_or_else(|error| panic!("{error}"))
}

fn examples_of_a_ca() -> Result<Vec<Vec<u8>>, stratavore_certs::Error> {
    use stratavore_certs::{Ca, KeyPair, Validity};
    const CLUSTER: &str = "0123456789abcdef";
    let now = 1_700_000_000;
    let ca = Ca::generate(CLUSTER, now)?;
    let key = KeyPair::generate()?;
    let identities = [
        Identity::Node { cluster: CLUSTER.into(), id: 7 },
        Identity::Host { cluster: CLUSTER.into(), id: "0123456789".into() },
        Identity::User { cluster: CLUSTER.into(), name: "alice".into() },
    ];
    let mut examples = vec![ca.certificate_der().to_vec(), key.csr_der()?];
    for identity in identities {
        examples
            .push(ca.issue(&key.public(), &identity, &[], Validity::for_identity(&identity, now))?.to_vec());
    }
    Ok(examples)
}
