//! Edits single entries in the text of a project file, and keeps its other lines and comments. It understands only common layouts, so
//! the caller has to read the result back.

use std::ops::Range;

use crate::known_failures::{has_content, indentation, value_of};

/// An entry is identified by the number of its first line, which is valid until a line above it is added or removed.
pub(crate) struct Layout {
    lines: Vec<String>,
    line_end: &'static str,
}

fn is_item(line: &str) -> bool {
    line.trim() == "-" || line.trim_start().starts_with("- ")
}

/// The characters outside quotes, each with its offset.
fn unquoted(text: &str) -> Vec<(usize, char)> {
    let (mut found, mut quote, mut previous) = (Vec::new(), None, ':');
    let mut chars = text.char_indices();
    while let Some((at, c)) = chars.next() {
        match quote {
            Some('"') if c == '\\' => drop(chars.next()),
            Some(open) => quote = (c != open).then_some(open),
            None if "\"'".contains(c) && ("[{,:".contains(previous) || previous == c) => quote = Some(c),
            None => found.push((at, c)),
        }
        if c != ' ' {
            previous = c;
        }
    }
    found
}

/// The comment keeps its `#`.
fn split_comment(text: &str) -> (&str, &str) {
    let is_start = |(at, c): &(usize, char)| *c == '#' && (*at == 0 || text[..*at].ends_with(' '));
    let (value, comment) =
        text.split_at(unquoted(text).into_iter().find(is_start).map_or(text.len(), |(at, _)| at));
    (value.trim(), comment)
}

/// The entries of a list in brackets or a map in braces.
fn split_entries(collection: &str) -> Vec<&str> {
    let (mut entries, mut depth, mut start) = (Vec::new(), 0, 1);
    for (at, c) in unquoted(collection) {
        depth += i32::from("[{".contains(c)) - i32::from("]}".contains(c));
        if (c == ',' && depth == 1) || depth == 0 {
            entries.extend(collection.get(start..at).map(str::trim).filter(|entry| !entry.is_empty()));
            start = at + c.len_utf8();
        }
    }
    entries
}

impl Layout {
    pub(crate) fn new(text: &str) -> Self {
        let line_end = if text.contains("\r\n") { "\r\n" } else { "\n" };
        Self { lines: text.lines().map(String::from).collect(), line_end }
    }

    pub(crate) fn text(&self) -> String {
        self.lines.join(self.line_end) + self.line_end
    }

    /// The lines below an entry that belong to it.
    fn body(&self, at: usize) -> Range<usize> {
        let head = &self.lines[at];
        let depth = indentation(head).len();
        let mut end = at + 1;
        for (number, line) in
            self.lines.iter().enumerate().skip(at + 1).filter(|(_, line)| !line.trim().is_empty())
        {
            let own = indentation(line).len();
            if own > depth || (own == depth && is_item(line) && !is_item(head)) {
                end = number + 1;
            } else if has_content(line) {
                break;
            }
        }
        at + 1..end
    }

    /// `None` is the top of the file.
    fn children(&self, parent: Option<usize>) -> Vec<usize> {
        let range = parent.map_or(0..self.lines.len(), |at| self.body(at));
        let mut all = Vec::from_iter(range.filter(|at| has_content(&self.lines[*at])));
        if let Some(first) = all.first().map(|at| &self.lines[*at]) {
            let is_peer =
                |line: &str| indentation(line) == indentation(first) && is_item(line) == is_item(first);
            all.retain(|at| is_peer(&self.lines[*at]));
        }
        all
    }

    /// Puts each entry of a value on a line of its own. A single value becomes a list of one.
    fn unfold(&mut self, at: usize) {
        let head = self.lines[at].clone();
        let Some((key, value)) = head.split_once(':') else { return };
        let (body, pad) = (self.body(at), format!("{}  ", indentation(key)));
        let all =
            Vec::from_iter([value].into_iter().chain(self.lines[body.clone()].iter().map(String::as_str)));
        // Formatters move a long list in brackets to the next line.
        let start = all.iter().find(|text| has_content(text)).map_or("", |text| text.trim_start());
        let mut lines = vec![format!("{key}:")];
        if start.starts_with(['[', '{']) {
            let (parts, comments): (Vec<_>, Vec<_>) = all.iter().map(|text| split_comment(text)).unzip();
            let dash = if start.starts_with('[') { "- " } else { "" };
            lines.extend(comments.iter().filter(|text| !text.is_empty()).map(|text| format!("{pad}{text}")));
            lines.extend(
                split_entries(parts.join(" ").trim()).iter().map(|entry| format!("{pad}{dash}{entry}")),
            );
        } else if has_content(value) {
            lines.push(format!("{pad}- {}", value.trim_start()));
            lines.extend(self.lines[body.clone()].iter().map(|line| indented("  ", line)));
        } else {
            return;
        }
        self.lines.splice(at..body.end, lines);
    }

    fn child(&mut self, parent: Option<usize>, key: &str) -> Option<usize> {
        parent.into_iter().for_each(|at| self.unfold(at));
        self.children(parent).into_iter().find(|at| value_of(&self.lines[*at], key).is_some())
    }

    /// Adds lines after the last child. Returns the number of the first.
    pub(crate) fn append(&mut self, parent: Option<usize>, lines: &[String]) -> usize {
        parent.into_iter().for_each(|at| self.unfold(at));
        let pad = match (self.children(parent).first(), parent) {
            (Some(first), _) => indentation(&self.lines[*first]).to_owned(),
            (None, Some(at)) => format!("{}  ", indentation(&self.lines[at])),
            (None, None) => String::new(),
        };
        let end = parent.map_or(self.lines.len(), |at| self.body(at).end);
        self.lines.splice(end..end, lines.iter().map(|line| indented(&pad, line)));
        end
    }

    pub(crate) fn find(&mut self, path: &[&str]) -> Option<usize> {
        path.iter().try_fold(None, |parent, key| self.child(parent, key).map(Some))?
    }

    /// The entry at `path`, which is added if it is missing.
    pub(crate) fn entry(&mut self, path: &[&str]) -> Option<usize> {
        path.iter().fold(None, |parent, key| {
            Some(self.child(parent, key).unwrap_or_else(|| self.append(parent, &[format!("{key}:")])))
        })
    }

    /// If the section is a list, moves that below `key`.
    pub(crate) fn nest_list(&mut self, section: &str, key: &str) {
        let Some(at) = self.find(&[section]) else { return };
        self.unfold(at);
        if let Some(&first) = self.children(Some(at)).first().filter(|first| is_item(&self.lines[**first])) {
            let pad = if indentation(&self.lines[first]).len() < 2 { "    " } else { "  " };
            for number in self.body(at) {
                self.lines[number] = indented(pad, &self.lines[number]);
            }
            self.lines.insert(at + 1, format!("  {key}:"));
        }
    }

    pub(crate) fn remove(&mut self, at: usize) {
        self.lines.drain(at..self.body(at).end);
    }

    pub(crate) fn replace(&mut self, at: usize, lines: &[String]) {
        let pad = indentation(&self.lines[at]).to_owned();
        self.lines.splice(at..self.body(at).end, lines.iter().map(|line| indented(&pad, line)));
    }

    /// Adds an item before the one at `index`, or else at the end.
    pub(crate) fn insert_item(&mut self, path: &[&str], index: usize, lines: &[String]) {
        let Some(list) = self.entry(path) else { return };
        self.unfold(list);
        match self.children(Some(list)).get(index) {
            Some(&at) => {
                let pad = indentation(&self.lines[at]).to_owned();
                self.lines.splice(at..at, lines.iter().map(|line| indented(&pad, line)));
            }
            None => drop(self.append(Some(list), lines)),
        }
    }

    /// A list that has lost its last item is removed too.
    pub(crate) fn remove_item(&mut self, path: &[&str], index: usize) -> Option<()> {
        let list = self.find(path)?;
        self.unfold(list);
        let items = self.children(Some(list));
        self.remove(if items.len() == 1 { list } else { *items.get(index)? });
        Some(())
    }

    /// The comment after a key's value, without its `#`.
    pub(crate) fn comment(&self, at: usize) -> &str {
        let value = self.lines[at].split_once(':').map_or("", |(_, value)| value);
        split_comment(value).1.trim_start_matches('#').trim()
    }

    pub(crate) fn set(&mut self, at: usize, value: &str) {
        let key = self.lines[at].split(':').next().unwrap_or_default();
        self.lines[at] = format!("{key}: {value}");
    }
}

fn indented(pad: &str, line: &str) -> String {
    if line.is_empty() { String::new() } else { format!("{pad}{line}") }
}
