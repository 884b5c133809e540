//! A *ticket* is the signed string in a notification's button or link. With it, a person answers a question that a coding agent
//! has asked. Each channel has its own signing key.
//!
//! A ticket names the channel, the question, the chosen answer and an expiry time, and is signed with the channel's key. Tickets
//! are not stored. A ticket works only once, because a question can be answered only once. It also becomes invalid when the
//! channel's key changes.

use data_encoding::{BASE64URL_NOPAD, HEXLOWER};
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use stratavore_model::Millis;

/// The length of a channel's id in bytes. As text, the id is written in hex.
pub(crate) const CHANNEL_ID_BYTES: usize = 5;
/// The signature is the HMAC, cut to this length.
const SIGNATURE_BYTES: usize = 16;
/// The maximum length of an encoded ticket. A Telegram button cannot carry more data than this.
const ENCODED_BYTES_MAX: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Ticket {
    /// The channel's id.
    pub(super) channel: String,
    /// The question's id.
    pub(crate) question: String,
    /// The position of the chosen answer among the question's choices, counted from 1. `None` for a link, where the person
    /// chooses on the web page.
    pub(super) choice: Option<u8>,
    /// Rounded up to whole seconds when the ticket is signed.
    pub(super) expires: Millis,
}

/// Starts an HMAC-SHA256 over `data`.
pub(super) fn hmac_sha256(key: &[u8], data: &[u8]) -> Option<Hmac<Sha256>> {
    Some(Hmac::<Sha256>::new_from_slice(key).ok()?.chain_update(data))
}

impl Ticket {
    /// Signs the ticket, and encodes these parts as base64url: channel id, choice (0 for none), expiry in seconds, question id,
    /// signature. Returns `None` if the channel's id is not hex, if the expiry does not fit in 32 bits, or if the result is
    /// longer than [`ENCODED_BYTES_MAX`].
    pub(super) fn sign(&self, key: &[u8]) -> Option<String> {
        let mut bytes = HEXLOWER.decode(self.channel.as_bytes()).ok()?;
        bytes.push(self.choice.unwrap_or(0));
        bytes.extend(u32::try_from(self.expires.0.div_ceil(1000)).ok()?.to_be_bytes());
        bytes.extend(self.question.as_bytes());
        let signature = hmac_sha256(key, &bytes)?.finalize().into_bytes();
        bytes.extend(&signature[..SIGNATURE_BYTES]);
        Some(BASE64URL_NOPAD.encode(&bytes)).filter(|text| text.len() <= ENCODED_BYTES_MAX)
    }

    /// Decodes a ticket. Returns `None` unless the ticket is signed with the key of the channel that it names. `key_for_channel`
    /// looks up a channel's key by the channel's id. The caller must check the expiry.
    pub(super) fn verify<'a>(
        text: &str,
        key_for_channel: impl FnOnce(&str) -> Option<&'a [u8]>,
    ) -> Option<Self> {
        let text = Some(text).filter(|text| text.len() <= ENCODED_BYTES_MAX)?;
        let bytes = BASE64URL_NOPAD.decode(text.as_bytes()).ok()?;
        let (signed, signature) = bytes.split_last_chunk::<SIGNATURE_BYTES>()?;
        let (channel, rest) = signed.split_first_chunk::<CHANNEL_ID_BYTES>()?;
        let channel = HEXLOWER.encode(channel);
        hmac_sha256(key_for_channel(&channel)?, signed)?.verify_truncated_left(signature).ok()?;
        let (choice, rest) = rest.split_first()?;
        let (seconds, question) = rest.split_first_chunk()?;
        Some(Self {
            channel,
            question: String::from_utf8(question.to_vec()).ok()?,
            choice: Some(*choice).filter(|choice| *choice != 0),
            expires: Millis(u64::from(u32::from_be_bytes(*seconds)) * 1000),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verification_accepts_only_an_unchanged_ticket_with_the_right_key() {
        let ticket = Ticket {
            channel: "00ff00ff00".into(),
            question: "0123456789abcdef".into(),
            choice: Some(2),
            expires: Millis(1_800_000_000_000),
        };
        let verify = |text: &str, key: &'static [u8]| Ticket::verify(text, |_| Some(key));
        let text = ticket.sign(b"key").unwrap();
        assert_eq!(verify(&text, b"key"), Some(ticket));
        assert_eq!(verify(&text, b"other"), None);
        assert_eq!(Ticket::verify(&text, |_| None), None);
        for index in 0..text.len() {
            let replacement = if &text[index..=index] == "A" { "B" } else { "A" };
            let altered = format!("{}{replacement}{}", &text[..index], &text[index + 1..]);
            assert_eq!(verify(&altered, b"key"), None, "altered at {index}");
            assert_eq!(verify(&text[..index], b"key"), None, "truncated at {index}");
        }
    }
}
