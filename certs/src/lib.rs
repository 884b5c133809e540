//! Keys, certificates, join tokens and TLS configurations, with which nodes, hosts and users authenticate each other.
//!
//! An identity is one URI in a certificate, but a valid certificate alone grants no access. Every handshake also asks [`tls::Admission`]
//! whether the peer's key is in the registry, the cluster's replicated list of admitted keys. There is no plaintext mode, one TLS version
//! (1.3), one crypto provider (aws-lc-rs, passed explicitly) and no session resumption, because a resumed session would skip the registry
//! check.
//!
//! This crate uses no sibling crate, no network and no clock: bytes and times are passed as arguments.

mod base32;
mod ca;
mod credentials;
mod error;
pub mod files;
pub mod identity;
pub mod keys;
pub mod pem;
mod spki;
pub mod tls;
pub mod token;
pub mod validity;

pub use ca::Ca;
pub use credentials::Credentials;
pub use error::Error;
pub use identity::Identity;
pub use keys::{KeyPair, PublicKey};
pub use spki::SpkiHash;
pub use token::{JoinToken, Role, Secret, TokenError};
pub use validity::Validity;
