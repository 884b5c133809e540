//! Fuzzes the readers of a description or comment on a forge, which every writer of the repository can edit (rules G1 and G3).

use stratavore_contributions::{Memo, splice};

use crate::fuzz::{Form, Target};
use crate::pulls::connection;

/// Stands for the marker with which the cluster's part of a description begins.
const BEGIN: &str = "<!-- stratavore 0123456789abcdef -->";

pub(super) const TARGET: Target = Target {
    name: "memo",
    about: "an edited description: only a memo that the cluster has signed is believed, and the text before its part stays",
    form: Form::Text(&[
        BEGIN,
        "<!-- stratavore-memo ",
        " -->",
        "<!-- stratavore-prose ",
        "<!-- stratavore-footer ",
        "e30",
        " ",
        "=",
        "\r\n",
        "é",
    ]),
    run,
    examples,
};

fn signed() -> Memo {
    let json =
        r#"{"id": "p1", "requester": "ana", "issue": 7, "branch": "stratavore/web-1", "base": "main"}"#;
    serde_json::from_str(json).unwrap_or_else(|error| panic!("{error}"))
}

fn own_part(text: &str) -> String {
    format!("{BEGIN}\n{text}\n<!-- stratavore-prose 0 -->\n{}", signed().write(&connection()))
}

fn run(input: &[u8]) -> u64 {
    let text = String::from_utf8_lossy(input);
    let read = Memo::read(&text, &connection());
    assert!(read.as_ref().is_none_or(|memo| *memo == signed()), "{read:?} was never signed");

    let own = own_part("The new summary.");
    let spliced = splice(&text, BEGIN, &own);
    let before = text.split("<!-- stratavore").next().unwrap_or_default();
    assert!(spliced.starts_with(before) && spliced.contains(&signed().write(&connection())), "{spliced}");
    // Its own part must be found again, or each edit would add one more.
    let twice = splice(&spliced, BEGIN, &own);
    assert_eq!(splice(&twice, BEGIN, &own), twice);
    u64::from(read.is_some()) + 2 * u64::from(spliced.ends_with(&own)) + 4 * u64::from(twice == spliced)
}

fn examples() -> Vec<Vec<u8>> {
    let own = own_part("A summary.");
    [format!("A person's note.\n\n{own}\n\nAnother."), own, "Only a person's words.".into()]
        .map(String::into_bytes)
        .to_vec()
}
