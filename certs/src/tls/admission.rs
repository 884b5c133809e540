//! Decides during the TLS handshake whether a node admits a client. It checks the certificate chain, the cluster and the kind of identity,
//! and then asks the registry, which is the cluster's replicated list of admitted keys.

use std::fmt;
use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, SignatureScheme};
use rustls_pki_types::{CertificateDer, UnixTime};

use crate::credentials::Credentials;
use crate::error::Error;
use crate::identity::Identity;
use crate::spki::SpkiHash;
use crate::tls::{Peer, provider};
use crate::validity::Validity;

/// The answer of the registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyStatus {
    /// This key is registered for this identity.
    Admit,
    /// The key was registered and has been removed. The client receives TLS alert 44, because a removed agent must stop its runners (rule
    /// P18 in docs/internals/protocol.md).
    Revoked,
    /// The key is unknown here, perhaps only because this node's state is behind. The client receives TLS alert 49.
    Unknown,
}

/// The registry. It is called on the thread of every handshake, so it must answer from memory.
pub trait Admission: Send + Sync {
    /// May the holder of the key `spki` act as `identity`? The chain has been verified before.
    fn admit(&self, identity: &Identity, spki: &SpkiHash) -> KeyStatus;
}

/// Says whether a port accepts this kind of identity (node, host or user).
pub(super) type Kinds = fn(&Identity) -> bool;

pub(super) struct AdmittedClients {
    chain: Arc<dyn ClientCertVerifier>,
    cluster: String,
    kinds: Kinds,
    registry: Arc<dyn Admission>,
    is_mandatory: bool,
}

impl AdmittedClients {
    pub(super) fn new(own: &Credentials, kinds: Kinds, registry: Arc<dyn Admission>) -> Result<Self, Error> {
        let chain = WebPkiClientVerifier::builder_with_provider(own.roots()?, provider()).build()?;
        Ok(Self { chain, cluster: own.cluster().to_owned(), kinds, registry, is_mandatory: true })
    }

    /// Also admits clients without a certificate. A certificate that is presented must be valid.
    pub(super) fn or_anonymous(self) -> Self {
        Self { is_mandatory: false, ..self }
    }

    fn check_client(&self, certificate: &CertificateDer<'_>) -> Result<(), CertificateError> {
        let peer = Peer::of_certificate(certificate).map_err(|_| CertificateError::BadEncoding)?;
        if peer.identity.cluster() != self.cluster {
            return Err(CertificateError::UnknownIssuer);
        }
        if !(self.kinds)(&peer.identity) {
            return Err(CertificateError::InvalidPurpose);
        }
        match self.registry.admit(&peer.identity, &peer.spki) {
            KeyStatus::Admit => Ok(()),
            KeyStatus::Revoked => Err(CertificateError::Revoked),
            KeyStatus::Unknown => Err(CertificateError::ApplicationVerificationFailure),
        }
    }
}

impl fmt::Debug for AdmittedClients {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AdmittedClients").field("cluster", &self.cluster).finish_non_exhaustive()
    }
}

impl ClientCertVerifier for AdmittedClients {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chain.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let at =
            Validity::of_certificate(end_entity).map_err(|_| CertificateError::BadEncoding)?.nearest(now);
        // Our CA issues no intermediate CAs, so any further certificates from the peer are ignored.
        let verified = self.chain.verify_client_cert(end_entity, &[], at)?;
        self.check_client(end_entity)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chain.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chain.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}
