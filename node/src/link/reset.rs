//! Configures QUIC stateless resets, which tell a peer that its connection no longer exists. The key for the resets stays the
//! same across restarts. A restarted node can therefore answer a host agent's next packet with a valid reset, and the agent
//! reconnects at once instead of waiting for its idle timeout.

use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::{CryptoError, HmacKey};
use quinn::{ConnectionId, ConnectionIdGenerator, EndpointConfig};
use sha2::{Digest, Sha256};

/// SHA-256 works on blocks of this size.
const BLOCK_BYTES: usize = 64;

/// A signature is one SHA-256 hash.
const SIGNATURE_BYTES: usize = 32;

/// Connection ids are random, and long enough that no two connections of a node share one.
const CONNECTION_ID_BYTES: usize = 8;

/// The shortest time between two resets. It is low because a restarted node must reset the connections of thousands of host
/// agents. A high rate is cheap, since each reset is one small datagram.
const RESET_INTERVAL_MIN: Duration = Duration::from_micros(200);

/// Builds the endpoint's configuration. `secret` must be known only to this node and stay the same across
/// restarts.
pub(super) fn endpoint_config(secret: &[u8]) -> EndpointConfig {
    let mut config = EndpointConfig::new(Arc::new(ResetKey::new(secret)));
    config.cid_generator(|| Box::new(RandomIds)).min_reset_interval(RESET_INTERVAL_MIN);
    config
}

/// Generates purely random connection ids. quinn's default ids carry a per-process checksum. With those, a restarted
/// node would ignore the packets of its old connections instead of answering with a reset.
struct RandomIds;

impl ConnectionIdGenerator for RandomIds {
    fn generate_cid(&mut self) -> ConnectionId {
        let mut bytes = [0; CONNECTION_ID_BYTES];
        // If the system's random source fails, the id stays zero. Connections then collide and fail, but none
        // is compromised.
        getrandom::fill(&mut bytes).ok();
        ConnectionId::new(&bytes)
    }

    fn cid_len(&self) -> usize {
        CONNECTION_ID_BYTES
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

/// The HMAC-SHA-256 key (RFC 2104) from which quinn derives the tokens that authenticate resets.
struct ResetKey {
    /// A hasher that has already been fed the key XOR the inner padding.
    inner: Sha256,
    /// A hasher that has already been fed the key XOR the outer padding.
    outer: Sha256,
}

impl ResetKey {
    fn new(secret: &[u8]) -> Self {
        let key = Sha256::new().chain_update(b"stratavore stateless reset").chain_update(secret).finalize();
        let hasher_with_padding = |pad: u8| {
            let mut block = [pad; BLOCK_BYTES];
            block.iter_mut().zip(key).for_each(|(byte, key_byte)| *byte ^= key_byte);
            Sha256::new().chain_update(block)
        };
        Self { inner: hasher_with_padding(0x36), outer: hasher_with_padding(0x5c) }
    }

    fn mac(&self, data: &[u8]) -> [u8; SIGNATURE_BYTES] {
        let inner = self.inner.clone().chain_update(data).finalize();
        self.outer.clone().chain_update(inner).finalize().into()
    }
}

impl HmacKey for ResetKey {
    fn sign(&self, data: &[u8], signature_out: &mut [u8]) {
        let mac = self.mac(data);
        signature_out.iter_mut().zip(mac).for_each(|(out, byte)| *out = byte);
    }

    fn signature_len(&self) -> usize {
        SIGNATURE_BYTES
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), CryptoError> {
        // Every byte is compared, so that timing reveals nothing.
        let mac = self.mac(data);
        let differing_bits = mac.iter().zip(signature).fold(0, |bits, (a, b)| bits | (a ^ b));
        if differing_bits == 0 && signature.len() == SIGNATURE_BYTES { Ok(()) } else { Err(CryptoError) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_depends_on_the_secret_and_the_data() {
        let (one, two) = (ResetKey::new(b"one"), ResetKey::new(b"two"));
        let mut signature = [0; SIGNATURE_BYTES];
        one.sign(b"data", &mut signature);
        assert!(ResetKey::new(b"one").verify(b"data", &signature).is_ok());
        assert!(two.verify(b"data", &signature).is_err());
        assert!(one.verify(b"date", &signature).is_err());
        assert!(one.verify(b"data", &signature[..31]).is_err());
    }

    #[test]
    fn the_mac_matches_the_rfc_test_vector() {
        // This is test case 2 of RFC 4231. `ResetKey::new` hashes its argument, so the RFC's key is installed by hand.
        let mut key = ResetKey::new(b"");
        let hasher_with_padding = |pad: u8| {
            let mut block = [pad; BLOCK_BYTES];
            block.iter_mut().zip(b"Jefe").for_each(|(byte, key_byte)| *byte ^= key_byte);
            Sha256::new().chain_update(block)
        };
        (key.inner, key.outer) = (hasher_with_padding(0x36), hasher_with_padding(0x5c));
        let expected = "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843";
        assert_eq!(data_encoding::HEXLOWER.encode(&key.mac(b"what do ya want for nothing?")), expected);
    }
}
