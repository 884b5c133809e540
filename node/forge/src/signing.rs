//! The key with which the leader signs commits.

use ssh_key::{Algorithm, HashAlg, LineEnding, PrivateKey, PublicKey};

use crate::{Error, Result};

/// Only Ed25519, which gives the same text the same signature.
#[derive(Debug)]
pub struct SigningKey(PrivateKey);

impl SigningKey {
    pub fn parse(openssh: &[u8]) -> Result<Self> {
        let refuse = |why: &str| Err(Error::Refused(format!("the signing key {why}")));
        let text = String::from_utf8_lossy(openssh).trim_start_matches('\u{feff}').trim().replace('\r', "");
        match PrivateKey::from_openssh(&text) {
            Err(_) if PublicKey::from_openssh(&text).is_ok() => {
                refuse("is the public half; give the file without .pub")
            }
            Ok(key) if key.is_encrypted() => refuse("has a passphrase"),
            Ok(key) if key.algorithm() == Algorithm::Ed25519 => Ok(Self(key)),
            _ => refuse("is no private Ed25519 key of OpenSSH"),
        }
    }

    #[must_use]
    pub fn fingerprint(&self) -> String {
        self.0.fingerprint(HashAlg::Sha256).to_string()
    }

    #[must_use]
    pub fn matches(&self, public: &str) -> bool {
        PublicKey::from_openssh(public).is_ok_and(|key| key.key_data() == self.0.public_key().key_data())
    }

    pub fn sign(&self, commit: &[u8]) -> std::io::Result<String> {
        self.0
            .sign("git", HashAlg::Sha512, commit)
            .and_then(|signature| signature.to_pem(LineEnding::LF))
            .map_err(std::io::Error::other)
    }
}
