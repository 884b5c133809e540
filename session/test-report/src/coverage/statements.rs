//! Most reports list only the first line of a statement. This finds the lines that continue it.

use std::collections::BTreeMap;

use super::LineHits;
use crate::text;

/// For each line of code that `hits` lacks, and that is inside a statement which has not run: the first line of that statement.
///
/// A statement that has run says nothing about its other lines, which can be the body of a function or an untaken branch.
pub(super) fn unrun_continuations(source: &str, hits: &LineHits) -> BTreeMap<u32, u32> {
    let mut continuations = BTreeMap::new();
    // The lines around the current one: their indentation, and their statement if that has not run.
    let mut enclosing: Vec<(usize, Option<u32>)> = Vec::new();
    let mut open_quote: Option<&str> = None;
    for (number, line) in (1_u32..).zip(source.replace("\r\n", "\n").split(['\n', '\r'])) {
        let code = line.trim_start();
        let has_run = hits.get(&number).copied();
        if has_run.is_some() {
            open_quote = None;
        }
        let is_in_string = open_quote.is_some();
        if code.is_empty() || (!is_in_string && is_comment(code)) {
            continue;
        }
        if !is_in_string {
            let indent = line.len() - code.len();
            // As in `).then(next)`, which is no deeper than its statement.
            let continues = code.starts_with([')', ']', '}', '.']);
            while enclosing
                .last()
                .is_some_and(|(outer, _)| *outer > indent || (*outer == indent && !continues))
            {
                enclosing.pop();
            }
            let statement = match has_run {
                Some(true) => None,
                Some(false) => Some(number),
                None => enclosing.last().and_then(|(_, statement)| *statement),
            };
            enclosing.push((indent, statement));
        }
        if let Some((_, Some(statement))) = enclosing.last()
            && has_run.is_none()
            && code.contains(char::is_alphanumeric)
        {
            continuations.insert(number, *statement);
        }
        let toggles = |quote: &&str| code.matches(*quote).count() % 2 == 1;
        open_quote = match open_quote {
            Some(quote) => Some(quote).filter(|quote| !toggles(quote)),
            None => ["\"\"\"", "'''", "`"].into_iter().find(toggles),
        };
    }
    continuations
}

fn is_comment(code: &str) -> bool {
    text::starts_with_any(code, &["#", "//", "/*", "*/", "* "]) || code == "*"
}
