//! Chooses the certificate chain to present in a handshake. A cluster replaces its CA when a node is removed, so a node holds one
//! certificate for its key from each CA that the cluster has had. In a TLS 1.3 handshake both ends name the CAs they trust, and each
//! presents the certificate from the newest CA that the other end names.

use std::sync::Arc;

use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{DistinguishedName, RootCertStore, SignatureScheme};
use rustls_pki_types::CertificateDer;

use crate::credentials::Credentials;
use crate::error::Error;
use crate::tls::{ALPN_HTTP1, provider};

/// The certificates of one key, the newest first.
#[derive(Debug)]
pub(super) struct Chains(Vec<Chain>);

#[derive(Debug)]
struct Chain {
    /// The name of the CA that issued the certificate.
    issuer: Vec<u8>,
    certified_key: Arc<CertifiedKey>,
}

impl Chains {
    /// A client's chains, each of which is just its certificate.
    pub(super) fn of_client(own: &Credentials) -> Result<Arc<Self>, Error> {
        Self::of(own, |credentials| vec![credentials.certificate_der().clone()])
    }

    /// A node's chains: the certificate, its issuer, and then the current CA if the issuer is a former one. See [`ca_of_chain`].
    pub(super) fn of_node(own: &Credentials) -> Result<Arc<Self>, Error> {
        Self::of(own, |credentials| {
            let mut chain = vec![credentials.certificate_der().clone(), credentials.issuer_der().clone()];
            if credentials.issuer_der() != own.ca_der() {
                chain.push(own.ca_der().clone());
            }
            chain
        })
    }

    fn of(
        own: &Credentials,
        build_chain: impl Fn(&Credentials) -> Vec<CertificateDer<'static>>,
    ) -> Result<Arc<Self>, Error> {
        let key = provider().key_provider.load_private_key(own.key().to_rustls())?;
        let certified_key = |credentials: &Credentials| -> Result<Chain, Error> {
            let issuer = name_of(credentials.issuer_der())?;
            Ok(Chain {
                issuer,
                certified_key: Arc::new(CertifiedKey::new(build_chain(credentials), key.clone())),
            })
        };
        Ok(Arc::new(Self(own.certified().map(certified_key).collect::<Result<_, _>>()?)))
    }

    /// The chain for a peer that trusts the CAs with these names. If none matches, the newest, so that the peer sees the mismatch.
    fn for_trusted_cas<'a>(
        &self,
        trusted: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> Option<Arc<CertifiedKey>> {
        let is_trusted = |chain: &&Chain| trusted.clone().any(|name| name == chain.issuer);
        self.0.iter().find(is_trusted).or_else(|| self.0.first()).map(|chain| chain.certified_key.clone())
    }
}

/// A CA's name, as encoded in handshakes.
fn name_of(ca: &CertificateDer<'static>) -> Result<Vec<u8>, Error> {
    let mut root = RootCertStore::empty();
    root.add(ca.clone())?;
    Ok(root.subjects().first().map(|name| bytes(name).to_vec()).unwrap_or_default())
}

fn bytes(name: &DistinguishedName) -> &[u8] {
    name.as_ref()
}

impl ResolvesServerCert for Chains {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        match hello.certificate_authorities() {
            Some(names) => self.for_trusted_cas(names.iter().map(bytes)),
            // An ordinary HTTP client gets the newest chain, because a removed node may have a former CA's key.
            None if hello.alpn().is_none_or(|mut offered| offered.any(|protocol| protocol == ALPN_HTTP1)) => {
                self.0.first().map(|chain| chain.certified_key.clone())
            }
            // A gRPC client that sends no CA names might know only the oldest CA.
            None => self.0.last().map(|chain| chain.certified_key.clone()),
        }
    }
}

impl ResolvesClientCert for Chains {
    fn resolve(
        &self,
        root_hint_subjects: &[&[u8]],
        _sigschemes: &[SignatureScheme],
    ) -> Option<Arc<CertifiedKey>> {
        self.for_trusted_cas(root_hint_subjects.iter().copied())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Returns the cluster's current CA, given the chain of a verified node: a node always sends that CA last.
#[must_use]
pub fn ca_of_chain<'a, 'b>(chain: &'a [CertificateDer<'b>]) -> Option<&'a CertificateDer<'b>> {
    match chain {
        [_, .., last] => Some(last),
        _ => None,
    }
}
