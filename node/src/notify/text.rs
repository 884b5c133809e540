//! Escapes and shortens untrusted text for notifications. *Hidden* characters are those that move a cursor, are invisible or
//! reverse the text direction. They are replaced by visible escapes such as `\u{1b}`.

use std::fmt::Write;

/// Whether the character is a control character, has no width, separates lines or changes the text direction.
fn is_hidden(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}')
        || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}')
}

/// Escapes hidden characters, except for newlines and tabs.
pub(super) fn escape_hidden(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if is_hidden(character) && !matches!(character, '\n' | '\t') {
            write!(escaped, "{}", character.escape_default()).ok();
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Escapes hidden characters, and returns a single line of at most `bytes_max` bytes.
pub(super) fn escape_to_single_line(text: &str, bytes_max: usize) -> String {
    truncate_with_ellipsis(&escape_hidden(text).replace(['\n', '\t'], " "), bytes_max)
}

/// Shortens the text to at most `bytes_max` bytes, and marks the cut with an ellipsis.
pub(super) fn truncate_with_ellipsis(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    format!("{}…", &text[..text.floor_char_boundary(bytes_max.saturating_sub('…'.len_utf8()))])
}

/// Escapes `&`, `<` and `>` as HTML entities. Quotes are left alone, because this is also used for Slack, which decodes only
/// these three entities.
pub(super) fn escape_tags(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// Escapes text for the content of an HTML element or attribute.
pub(crate) fn escape_html(text: &str) -> String {
    escape_tags(&escape_hidden(text)).replace('"', "&quot;").replace('\'', "&#39;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hidden_and_reordering_characters_are_escaped() {
        assert_eq!(escape_hidden("a\x1b[2J\r\nb\u{202e}\0ü"), "a\\u{1b}[2J\\r\nb\\u{202e}\\u{0}ü");
        assert_eq!(escape_to_single_line("a\r\nBcc: b", 99), "a\\r Bcc: b");
        assert_eq!(escape_html("<a b=\"'\">&"), "&lt;a b=&quot;&#39;&quot;&gt;&amp;");
    }

    #[test]
    fn text_is_truncated_at_a_character_boundary() {
        assert_eq!(
            (truncate_with_ellipsis("üüü", 6), truncate_with_ellipsis("üüüü", 6)),
            ("üüü".into(), "ü…".into())
        );
    }
}
