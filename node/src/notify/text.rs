//! Makes untrusted text safe to show: characters that would move a cursor or reverse the text direction are escaped.

use std::fmt::Write;

fn is_hidden(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}')
}

/// With its line ends and tabs.
pub(super) fn block(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        if is_hidden(character) && !matches!(character, '\n' | '\t') {
            write!(shown, "{}", character.escape_default()).ok();
        } else {
            shown.push(character);
        }
    }
    shown
}

/// On one line of at most `bytes`.
pub(super) fn line(text: &str, bytes: usize) -> String {
    cut(&block(text).replace(['\n', '\t'], " "), bytes)
}

/// At most `bytes`, with an ellipsis in place of the rest.
pub(super) fn cut(text: &str, bytes: usize) -> String {
    if text.len() <= bytes {
        return text.to_owned();
    }
    format!("{}…", &text[..text.floor_char_boundary(bytes.saturating_sub('…'.len_utf8()))])
}

/// For Slack, which knows only these three.
pub(super) fn without_tags(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// For elements and attributes.
pub(super) fn html(text: &str) -> String {
    without_tags(&block(text)).replace('"', "&quot;").replace('\'', "&#39;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_hides_or_reorders_text_is_spelled_out() {
        assert_eq!(block("a\x1b[2J\r\nb\u{202e}\0ü"), "a\\u{1b}[2J\\r\nb\\u{202e}\\u{0}ü");
        assert_eq!(line("a\r\nBcc: b", 99), "a\\r Bcc: b");
        assert_eq!(html("<a b=\"'\">&"), "&lt;a b=&quot;&#39;&quot;&gt;&amp;");
    }

    #[test]
    fn text_is_cut_between_characters() {
        assert_eq!((cut("üüü", 6), cut("üüüü", 6)), ("üüü".into(), "ü…".into()));
    }
}
