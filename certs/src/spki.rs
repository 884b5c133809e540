//! A key's identifier: the SHA-256 of its SubjectPublicKeyInfo (SPKI), the X.509 encoding of a public key.

use std::fmt;
use std::str::FromStr;

use rustls_pki_types::CertificateDer;
use sha2::{Digest, Sha256};

use crate::error::Error;
use crate::keys::PublicKey;
use crate::{base32, identity};

/// The cluster lists admitted keys by this hash, and a join token names the CA's key by it. Its text form is 52 digits of base32.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SpkiHash(pub [u8; 32]);

impl SpkiHash {
    /// Hashes a DER-encoded SubjectPublicKeyInfo.
    #[must_use]
    pub fn of_spki(spki_der: &[u8]) -> Self {
        Self(Sha256::digest(spki_der).into())
    }

    /// Hashes the key in a certificate.
    ///
    /// # Errors
    /// [`Error::Malformed`] if the bytes are not a certificate.
    pub fn of_certificate(certificate: &CertificateDer<'_>) -> Result<Self, Error> {
        Ok(Self::of_spki(identity::parse(certificate)?.tbs_certificate.subject_pki.raw))
    }

    /// Hashes the key in a certificate signing request, after checking the signature that proves that the sender holds the key.
    ///
    /// # Errors
    /// As [`PublicKey::from_csr`].
    pub fn of_csr(csr_der: &[u8]) -> Result<Self, Error> {
        Ok(PublicKey::from_csr(csr_der)?.hash())
    }
}

impl fmt::Display for SpkiHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&base32::encode(&self.0))
    }
}

impl fmt::Debug for SpkiHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SpkiHash({self})")
    }
}

impl FromStr for SpkiHash {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        base32::decode(text)
            .map(Self)
            .ok_or_else(|| Error::malformed("key hash", "expected 52 digits of base32"))
    }
}
