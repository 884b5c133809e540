//! Fuzzes the search for keys and tokens in the commits that a session is about to publish.

use stratavore_checkpoint::find_keys;

use crate::fuzz::{Form, Target, hash};

pub(super) const TARGET: Target = Target {
    name: "keys",
    about: "the search for keys in commits: it finds only what is there, and nothing around a token hides it",
    #[rustfmt::skip]
    form: Form::Text(&[
        "ghp_", "github_pat_", "sk-ant-", "AKIA", "hf_", "-----BEGIN ", "PRIVATE KEY", "-----", "\n", "\\n", "é", "𝄞",
        "abcdefghij0123456789", "ABCDEFGH01234567", "example",
    ]),
    run,
    examples,
};

/// Made of pieces, so that no scanner takes this file for a leak.
fn token() -> String {
    format!("ghp_{}", "abcdefghijkl".repeat(3))
}

fn run(input: &[u8]) -> u64 {
    let (text, token) = (String::from_utf8_lossy(input), token());
    let (before, after) = text.split_at(text.floor_char_boundary(text.len() / 2));
    let text = format!("{before}{token}\"{after}");
    let keys = find_keys(&text);
    assert!(keys.iter().any(|(key, _)| *key == token), "the token is not found");
    for line in keys.iter().take(16).flat_map(|(key, _)| key.lines()) {
        assert!(text.contains(line), "{line:?} is not in the text");
    }
    hash(String::from_iter(keys.iter().take(4).map(|(_, what)| *what)).as_bytes())
}

fn examples() -> Vec<Vec<u8>> {
    let prose = "This line is long enough to take the token that the target puts in. ".repeat(3);
    [
        "id = AKIAABCDEFGH\nkey = sk-ant-abcdefghij0123456789\n",
        "-----BEGIN A KEY-----\nabcdefghij0123456789\n-----",
    ]
    .map(|text| format!("{text}{prose}").into_bytes())
    .to_vec()
}
