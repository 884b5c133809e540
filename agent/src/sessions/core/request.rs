//! Separates what people have asked for from what Stratavore has added to their messages.

use stratavore_adapter::answer::is_feedback;
use stratavore_adapter::mail::NOTICE_MARK;

/// The paragraphs of a message to the model that a person has written, in the session or on a forge.
pub(in crate::sessions) fn own_words(message: &str) -> Vec<&str> {
    let mut own = Vec::new();
    // A notice can go on with quotations, such as logs of CI. One that ends with a colon introduces a person's comment instead.
    let mut is_in_notice = false;
    for paragraph in message.split("\n\n") {
        if is_feedback(paragraph) {
            break;
        }
        if paragraph.starts_with(NOTICE_MARK) {
            is_in_notice = !paragraph.ends_with(':');
        } else if !(is_in_notice && paragraph.starts_with('>')) {
            is_in_notice = false;
            own.push(paragraph);
        }
    }
    own
}

#[cfg(test)]
mod tests {
    use stratavore_adapter::answer::ROUND_MARK;

    use super::*;

    #[test]
    fn only_what_people_have_written_is_the_request() {
        for (message, expected) in [
            ("fix a\n\nand b", "fix a|and b"),
            ("[Stratavore] The last answer of web-1:\n> test_a fails\n\nfix b", "fix b"),
            ("Issue #1: a\n\n> b\n\n[Stratavore] ann asks you to work on this.", "Issue #1: a|> b"),
            ("[Stratavore] ann comments:\n\n> fix a", "> fix a"),
            ("[Stratavore] CI has failed.\n\n> FAILED a\n\n> FAILED b\n\nfix c", "fix c"),
            (&format!("fix a\n\n{ROUND_MARK} Fix it.\n\nFails: b"), "fix a"),
        ] {
            assert_eq!(own_words(message).join("|"), expected, "{message}");
        }
    }
}
