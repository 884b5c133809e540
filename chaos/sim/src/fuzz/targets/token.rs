//! Fuzzes the parser of join tokens, which users paste by hand.

use stratavore_certs::{JoinToken, KeyPair, Role, SpkiHash};

use crate::fuzz::{Form, Target, hash};

pub(super) const TARGET: Target = Target {
    name: "token",
    about: "join tokens: one spelling each, and a refusal never repeats the text",
    form: Form::Text(&["svt1.", ".", "node", "host", "user", " ", "\n", "svt2."]),
    run,
    examples,
};

fn run(input: &[u8]) -> u64 {
    let Ok(text) = std::str::from_utf8(input) else { return 0 };
    match JoinToken::parse(text) {
        Ok(token) => {
            assert_eq!(
                token.reveal().as_str(),
                text.trim(),
                "a non-canonical spelling of the token was accepted"
            );
            1
        }
        Err(error) => {
            let message = error.to_string();
            let leaks = text.split('.').any(|part| part.len() > 20 && message.contains(part));
            assert!(!leaks, "the error message quotes part of the token: {message}");
            // Digits are left out; otherwise each count in the message would be a new kind of result.
            hash(&message.bytes().filter(|byte| !byte.is_ascii_digit()).collect::<Vec<u8>>())
        }
    }
}

fn examples() -> Vec<Vec<u8>> {
    let pin = KeyPair::generate().map(|key| key.public().hash()).unwrap_or(SpkiHash([7; 32]));
    let token = |role| {
        let token = JoinToken::generate(role, "0123456789abcdef", pin);
        token.map(|token| token.reveal().as_bytes().to_vec()).unwrap_or_else(|error| panic!("{error}"))
    };
    [Role::Node, Role::Host, Role::User].map(token).to_vec()
}
