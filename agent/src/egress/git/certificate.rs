//! The certificate that the git proxy shows in place of the remotes' servers. Only git in one sandbox trusts it, and its keys are
//! never stored.

use std::io;
use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::ServerConfig;
use rustls::pki_types::PrivatePkcs8KeyDer;

const AUTHORITY_NAME: &str = "Stratavore git proxy";
/// In a directory, OpenSSL finds an authority by the hash of its name, which `openssl x509 -subject_hash` prints.
pub(super) const FILE: &str = "git/61cfa4d0.0";

#[derive(Debug)]
pub(super) struct Certificate {
    pub(super) authority_pem: String,
    pub(super) server: Arc<ServerConfig>,
}

impl Certificate {
    pub(super) fn generate(hosts: Vec<String>) -> io::Result<Self> {
        let (authority_pem, certificate, key) = issue(hosts).map_err(io::Error::other)?;
        let key = PrivatePkcs8KeyDer::from(key.serialize_der());
        let server =
            ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
                .with_safe_default_protocol_versions()
                .and_then(|builder| {
                    builder.with_no_client_auth().with_single_cert(vec![certificate.into()], key.into())
                })
                .map_err(io::Error::other)?;
        Ok(Self { authority_pem, server: Arc::new(server) })
    }
}

/// Returns a new authority in PEM, and the certificate that it has signed, with its key.
fn issue(hosts: Vec<String>) -> Result<(String, rcgen::Certificate, KeyPair), rcgen::Error> {
    let mut authority = CertificateParams::default();
    authority.distinguished_name.push(DnType::CommonName, AUTHORITY_NAME);
    authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate()?)?;
    let key = KeyPair::generate()?;
    let certificate = CertificateParams::new(hosts)?.signed_by(&key, &authority)?;
    Ok((authority.pem(), certificate, key))
}
