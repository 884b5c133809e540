//! Signed tickets and cookies for previews (X10). Every node derives the same key, so nothing is stored.

use data_encoding::BASE64URL_NOPAD;
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};
use stratavore_model::{Millis, SpkiHash, State};
use stratavore_preview::Target;

const KEY_PURPOSE: &[u8] = b"stratavore preview grants, 1";
const TICKET_LIFETIME_MS: u64 = 60 * 1000;
const COOKIE_LIFETIME_MS: u64 = 12 * 3600 * 1000;

#[derive(Debug, Clone, Copy)]
pub(super) enum Grant<'a> {
    /// Travels in a URL, so it works only in the browser that has the nonce behind `challenge`.
    Ticket {
        challenge: &'a str,
    },
    Cookie,
}

pub(super) fn challenge_for(nonce: &str) -> String {
    BASE64URL_NOPAD.encode(&Sha256::digest(nonce))
}

/// Signs and verifies the grants for one preview. A grant holds the hash of the visitor's credential, and an expiry time.
pub(super) struct Signer {
    mac: Hmac<Sha256>,
    now: Millis,
}

impl Signer {
    /// `None` until this node has the cluster's state. Rotating the CA ends all grants.
    pub(super) fn from_state(state: &State, target: Target, now: Millis) -> Option<Self> {
        Self::new(state.cluster()?.current_ca().1.reveal(), target, now)
    }

    fn new(secret: &[u8], target: Target, now: Millis) -> Option<Self> {
        let key = Sha256::new()
            .chain_update(KEY_PURPOSE)
            .chain_update(secret)
            .chain_update(target.label())
            .finalize();
        Some(Self { mac: Hmac::<Sha256>::new_from_slice(&key).ok()?, now })
    }

    pub(super) fn sign(&self, grant: Grant<'_>, credential: &SpkiHash) -> String {
        let lifetime = match grant {
            Grant::Ticket { .. } => TICKET_LIFETIME_MS,
            Grant::Cookie => COOKIE_LIFETIME_MS,
        };
        let expiry = self.now.0.saturating_add(lifetime).to_be_bytes();
        let signature = self.mac_of(grant, credential, expiry).finalize().into_bytes();
        BASE64URL_NOPAD.encode(&[&credential[..], &expiry[..], &signature[..]].concat())
    }

    /// Returns the hash of the credential, if `text` is such a grant and has not expired.
    pub(super) fn verify(&self, grant: Grant<'_>, text: &str) -> Option<SpkiHash> {
        let bytes = BASE64URL_NOPAD.decode(text.as_bytes()).ok()?;
        let (credential, rest) = bytes.split_first_chunk::<32>()?;
        let (expiry, signature) = rest.split_first_chunk::<8>()?;
        self.mac_of(grant, credential, *expiry).verify_slice(signature).ok()?;
        (self.now.0 < u64::from_be_bytes(*expiry)).then_some(*credential)
    }

    fn mac_of(&self, grant: Grant<'_>, credential: &SpkiHash, expiry: [u8; 8]) -> Hmac<Sha256> {
        let mac = self.mac.clone().chain_update(credential).chain_update(expiry);
        match grant {
            Grant::Ticket { challenge } => mac.chain_update("ticket").chain_update(challenge),
            Grant::Cookie => mac.chain_update("cookie"),
        }
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    #[test]
    fn x10_a_ticket_holds_for_one_preview_one_browser_and_one_minute() {
        let target = Target { session: Uuid::from_u128(1), base: false };
        let signer = |secret: &str, target, now| Signer::new(secret.as_bytes(), target, Millis(now)).unwrap();
        let grant = Grant::Ticket { challenge: "mine" };
        let ticket = signer("ca", target, 0).sign(grant, &[7; 32]);
        assert_eq!(signer("ca", target, 59_999).verify(grant, &ticket), Some([7; 32]));
        for (case, verifier, grant) in [
            ("expired", signer("ca", target, 60_000), grant),
            ("another cluster", signer("other", target, 0), grant),
            ("the base", signer("ca", Target { base: true, ..target }, 0), grant),
            ("another session", signer("ca", Target { session: Uuid::from_u128(2), ..target }, 0), grant),
            ("another browser", signer("ca", target, 0), Grant::Ticket { challenge: "theirs" }),
            ("as a cookie", signer("ca", target, 0), Grant::Cookie),
        ] {
            assert_eq!(verifier.verify(grant, &ticket), None, "{case}");
        }
        for altered in [String::new(), ticket[..56].to_owned(), format!("A{}", &ticket[1..])] {
            assert_eq!(signer("ca", target, 0).verify(grant, &altered), None, "{altered}");
        }
    }
}
