//! Errors about keys, certificates and their files.

use std::path::{Path, PathBuf};

use crate::spki::SpkiHash;
use crate::token::TokenError;

/// Every message says what failed and, where a person can act, what to do next.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Bytes that are not a valid X.509 certificate, signing request or key.
    #[error("this is not a valid {what}: {detail}")]
    Malformed { what: &'static str, detail: String },
    /// An identity that is not `spiffe://CLUSTER/{node,host,user}/ID`.
    #[error("{text:?} is not an identity: expected spiffe://CLUSTER/node/N, /host/ID or /user/NAME")]
    Identity { text: String },
    /// A certificate that does not have exactly one URI name, so its identity is unclear.
    #[error("a certificate must carry exactly one URI name, this one has {found}")]
    IdentityCount { found: usize },
    /// A public key that is not ECDSA on P-256.
    #[error("only ECDSA keys on the curve P-256 are accepted")]
    KeyKind,
    /// A private key that does not match the certificate stored with it.
    #[error("the private key does not belong to the certificate of {identity}")]
    KeyMismatch { identity: String },
    /// A certificate that was not issued by the CA stored with it.
    #[error("the certificate of {identity} was not issued by the CA stored with it")]
    ForeignCertificate { identity: String },
    /// A CA whose key hash is not the expected ("pinned") one from the join token.
    #[error("the CA has the key hash {found}, but {expected} is pinned: the other end is not this cluster")]
    Pin { expected: SpkiHash, found: SpkiHash },
    /// A validity period that X.509 cannot represent, or one that ends before it begins.
    #[error("a certificate cannot be valid from {not_before} to {not_after} (seconds since 1970)")]
    Validity { not_before: u64, not_after: u64 },
    /// A malformed join token.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// The operating system's random number generator failed.
    #[error("the operating system gave no random bytes: {0}")]
    Random(getrandom::Error),
    /// The certificate library, rcgen, returned an error.
    #[error("cannot make a certificate")]
    Issue(#[from] rcgen::Error),
    /// The TLS library refused a configuration.
    #[error("cannot set up TLS")]
    Tls(#[from] rustls::Error),
    /// The TLS library refused a set of roots.
    #[error("cannot set up the verification of certificates")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
    /// A file could not be read or written.
    #[error("cannot {action} {}", path.display())]
    File { action: &'static str, path: PathBuf, source: std::io::Error },
    /// A file whose content cannot be parsed.
    #[error("{} is damaged", path.display())]
    Damaged { path: PathBuf, source: Box<Error> },
    /// A secret that others may read.
    #[error("{} can be read by others (mode {mode:03o}); run: chmod 600 {}", path.display(), path.display())]
    Exposed { path: PathBuf, mode: u32 },
    /// A file that is too large to be a key, certificate or token.
    #[error("{} is over {limit} bytes, too large for a key, certificate or token", path.display())]
    TooLarge { path: PathBuf, limit: u64 },
}

impl Error {
    /// Names the file in which [`Error::Malformed`] was found.
    pub(crate) fn in_file(self, path: &Path) -> Self {
        match self {
            Self::Malformed { .. } => Self::Damaged { path: path.to_owned(), source: Box::new(self) },
            other => other,
        }
    }

    pub(crate) fn malformed(what: &'static str, detail: impl ToString) -> Self {
        Self::Malformed { what, detail: detail.to_string() }
    }
}
