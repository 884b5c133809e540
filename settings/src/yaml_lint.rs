//! Finds the places where valid YAML means something else than the prompt or command that a person has typed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle, Span, StructureStyle};

/// What a value is used as.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Usage {
    Prompt,
    Shell,
    /// A program's argument, or the value of a variable.
    Argument,
    Other,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
enum Misreading {
    #[error("YAML takes `{0:.40}` for a tag and drops it; put the whole value in quotes")]
    Tag(String),
    #[error(
        "YAML takes the word that begins with `&` for an anchor and drops it; put the whole value in quotes"
    )]
    Anchor,
    #[error("YAML takes `{0:.40}` for a comment and drops it; put the value in quotes")]
    Comment(String),
    #[error("YAML ends the value at the comma after `{0:.40}`; put the whole value in quotes")]
    Comma(String),
    #[error(
        "YAML takes the brackets for a list, which leaves the command `{0:.40}`; put the whole command in quotes"
    )]
    Brackets(String),
    #[error("YAML joins these lines into one command; write `|` before them to keep them apart")]
    JoinedLines,
    #[error("YAML turns a backslash between double quotes into a control character; use single quotes")]
    Escape,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    pub line: usize,
    /// The outermost key above the value, in lower case.
    pub section: String,
    usage: Usage,
    misreading: Misreading,
}

impl Finding {
    /// Whether the command must not be run, because it would do the opposite or could not work. The others are warnings.
    #[must_use]
    pub const fn is_error(&self) -> bool {
        matches!(self.usage, Usage::Shell | Usage::Argument)
            && matches!(self.misreading, Misreading::Tag(_) | Misreading::Brackets(_))
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "line {}: {}",
            self.line,
            self.misreading.to_string().replace(char::is_control, " ")
        )
    }
}

/// `usage_of` gets the keys above a value, in lower case. Invalid YAML is left to the reader of the file.
#[must_use]
pub fn lint(text: &str, usage_of: fn(&[&str]) -> Usage) -> Vec<Finding> {
    let text = text.trim_start_matches('\u{feff}');
    let mut linter = Linter {
        text,
        usage_of,
        open: Vec::new(),
        last_value: String::new(),
        unused_anchors: BTreeMap::new(),
        findings: Vec::new(),
    };
    for (event, span) in Parser::new_from_str(text).map_while(Result::ok) {
        linter.see(&event, span);
    }
    let mut findings = linter.findings;
    findings.extend(linter.unused_anchors.into_values());
    // One mistake can show in several ways, and the same quotes mend them all.
    findings.sort_by_key(|finding| (finding.line, !finding.is_error()));
    let mut seen = BTreeSet::new();
    findings.retain(|finding| seen.insert((finding.line, finding.section.clone())));
    findings
}

/// What comes next in a list or map.
#[derive(PartialEq)]
enum Slot {
    Item,
    Key,
    ValueOf(String),
}

struct Linter<'a> {
    text: &'a str,
    usage_of: fn(&[&str]) -> Usage,
    /// The lists and maps around the current place.
    open: Vec<(Slot, StructureStyle)>,
    last_value: String,
    unused_anchors: BTreeMap<usize, Finding>,
    findings: Vec<Finding>,
}

impl<'a> Linter<'a> {
    fn keys(&self) -> Vec<&str> {
        let slots = self.open.iter().map(|(slot, _)| slot);
        slots
            .filter_map(|slot| if let Slot::ValueOf(key) = slot { Some(key.as_str()) } else { None })
            .collect()
    }

    fn usage(&self) -> Usage {
        (self.usage_of)(&self.keys())
    }

    fn finding(&self, line: usize, misreading: Misreading) -> Finding {
        let section = format!("{:.40}", self.keys().first().copied().unwrap_or_default());
        Finding { line, section, usage: self.usage(), misreading }
    }

    fn report(&mut self, line: usize, misreading: Misreading) {
        self.findings.push(self.finding(line, misreading));
    }

    fn is_in_flow(&self) -> bool {
        matches!(self.open.last(), Some((_, StructureStyle::Flow)))
    }

    fn text_after(&self, span: Span) -> &'a str {
        span.end.byte_offset().and_then(|end| self.text.get(end..)).unwrap_or_default()
    }

    fn see(&mut self, event: &Event<'_>, span: Span) {
        if let Some(tag) = event.tag().filter(|tag| !tag.is_yaml_core_schema()) {
            self.report(span.tag_start().unwrap_or(span.start).line(), Misreading::Tag(tag.original()));
        }
        match event {
            Event::SequenceStart { style, .. } => self.open.push((Slot::Item, *style)),
            Event::MappingStart { style, .. } => self.open.push((Slot::Key, *style)),
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => {
                self.open.pop();
                self.end_node("");
            }
            Event::Alias { anchor_id, .. } => {
                self.unused_anchors.remove(anchor_id);
                self.end_node("");
            }
            Event::Scalar { value: key, .. } if matches!(self.open.last(), Some((Slot::Key, _))) => {
                self.see_key(key, span)
            }
            Event::Scalar { value, style, .. } => {
                if let Some(anchor) = event.anchor_id().filter(|_| matches!(style, ScalarStyle::Plain { .. }))
                {
                    self.unused_anchors.insert(anchor, self.finding(span.start.line(), Misreading::Anchor));
                }
                if let Some(misreading) = self.misreading_of(value, *style, span) {
                    self.report(span.start.line(), misreading);
                }
                self.last_value = value.to_string();
                self.end_node(value);
            }
            _ => {}
        }
    }

    fn end_node(&mut self, text: &str) {
        match self.open.last_mut() {
            Some((slot @ Slot::Key, _)) => *slot = Slot::ValueOf(text.trim().to_lowercase()),
            Some((slot @ Slot::ValueOf(_), _)) => *slot = Slot::Key,
            _ => {}
        }
    }

    fn see_key(&mut self, key: &str, span: Span) {
        let line = span.start.line();
        let after_colon = self.text_after(span).trim_start().strip_prefix(':');
        // In `{task: Fix a, b and c}` the rest of the sentence becomes a key without a value.
        if after_colon.is_none() && self.is_in_flow() {
            self.report(line, Misreading::Comma(self.last_value.clone()));
        }
        self.end_node(key);
        if let Some(comment) =
            after_colon.and_then(leading_comment).filter(|comment| is_one_with_its_word(comment))
            && matches!(self.usage(), Usage::Prompt | Usage::Argument)
        {
            self.report(line, Misreading::Comment(comment.into()));
        }
    }

    fn misreading_of(&self, value: &str, style: ScalarStyle, span: Span) -> Option<Misreading> {
        let source = span.slice(self.text).unwrap_or_default();
        let is_unprintable = |c: char| c.is_control() && !['\n', '\r', '\t'].contains(&c);
        match style {
            ScalarStyle::Literal { .. } => None,
            _ if self.usage() == Usage::Shell && joins_commands(source, value) => {
                Some(Misreading::JoinedLines)
            }
            ScalarStyle::DoubleQuoted { .. } if value.contains(is_unprintable) => Some(Misreading::Escape),
            ScalarStyle::Plain { .. } if !source.is_empty() => {
                self.misreading_of_plain(value, self.text_after(span))
            }
            _ => None,
        }
    }

    fn misreading_of_plain(&self, value: &str, after: &str) -> Option<Misreading> {
        let is_in_brackets = matches!(self.open.last(), Some((Slot::Item, StructureStyle::Flow)));
        let is_split = is_in_brackets
            && after.strip_prefix(',').is_some_and(|next| next.starts_with(char::is_alphanumeric));
        let comment = leading_comment(after);
        let cutting_comment = match self.usage() {
            Usage::Shell if is_in_brackets && value.starts_with('-') => {
                return Some(Misreading::Brackets(value.into()));
            }
            Usage::Shell if is_split && value.contains(' ') => return Some(Misreading::Comma(value.into())),
            Usage::Argument if is_split => return Some(Misreading::Comma(value.into())),
            Usage::Prompt => comment,
            // Outside of quotes, a shell would drop the comment too.
            Usage::Shell => comment.filter(|_| ends_within_quotes(value)),
            Usage::Argument => {
                comment.filter(|comment| is_one_with_its_word(comment) || ends_within_quotes(value))
            }
            Usage::Other => None,
        };
        cutting_comment.map(|comment| Misreading::Comment(comment.into()))
    }
}

fn leading_comment(text: &str) -> Option<&str> {
    Some(text.trim_start_matches([' ', '\t']))
        .filter(|rest| rest.starts_with('#'))?
        .split(['\r', '\n'])
        .next()
}

/// Like `#12` or `#fff`. A comment that is meant as one has a space there.
fn is_one_with_its_word(comment: &str) -> bool {
    comment[1..].starts_with(char::is_alphanumeric)
}

fn ends_within_quotes(command: &str) -> bool {
    let mut quote = None;
    let mut chars = command.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' if quote != Some('\'') => drop(chars.next()),
            '"' | '\'' if quote.is_none() => quote = Some(c),
            _ if quote == Some(c) => quote = None,
            _ => {}
        }
    }
    quote.is_some()
}

/// Whether lines were folded, one of which looks like a command of its own.
fn joins_commands(source: &str, value: &str) -> bool {
    const OPERATORS: [char; 3] = ['&', '|', ';'];
    let lines = Vec::from_iter(source.split(['\r', '\n']).map(str::trim).filter(|line| !line.is_empty()));
    let is_continued = |pair: &[&str]| {
        let is_option = pair[1].starts_with('-') && !pair[1].starts_with("- ");
        // Before a space, a backslash no longer continues the line.
        !pair[0].ends_with('\\')
            && (is_option || pair[0].ends_with(OPERATORS) || pair[1].starts_with(OPERATORS))
    };
    value.lines().filter(|line| !line.trim().is_empty()).count() < lines.len()
        && !lines.windows(2).all(is_continued)
}
