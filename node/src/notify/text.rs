//! Escapes and shortens untrusted text for notifications. Characters that would move a cursor, be invisible or reverse the text direction
//! are replaced by escape sequences.

use std::fmt::Write;

/// Whether the character is a control character, has no width, separates lines or changes the text direction.
fn is_hidden(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}')
}

/// Escapes hidden characters, but keeps line ends and tabs.
pub(super) fn block(text: &str) -> String {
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
pub(super) fn line(text: &str, bytes_max: usize) -> String {
    cut(&block(text).replace(['\n', '\t'], " "), bytes_max)
}

/// Shortens the text to at most `bytes_max` bytes, and marks the cut with an ellipsis.
pub(super) fn cut(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    format!("{}…", &text[..text.floor_char_boundary(bytes_max.saturating_sub('…'.len_utf8()))])
}

/// Escapes `&`, `<` and `>`. Slack decodes only these three entities.
pub(super) fn escape_tags(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// Escapes text for the content of an HTML element or attribute.
pub(super) fn html(text: &str) -> String {
    escape_tags(&block(text)).replace('"', "&quot;").replace('\'', "&#39;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hidden_and_reordering_characters_are_escaped() {
        assert_eq!(block("a\x1b[2J\r\nb\u{202e}\0ü"), "a\\u{1b}[2J\\r\nb\\u{202e}\\u{0}ü");
        assert_eq!(line("a\r\nBcc: b", 99), "a\\r Bcc: b");
        assert_eq!(html("<a b=\"'\">&"), "&lt;a b=&quot;&#39;&quot;&gt;&amp;");
    }

    #[test]
    fn text_is_cut_between_characters() {
        assert_eq!((cut("üüü", 6), cut("üüüü", 6)), ("üüü".into(), "ü…".into()));
    }
}
