//! Reads a repository's files as text or as data, and notes which were used and which could not be.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use serde_json::Value;
use stratavore_commands::Files;
use stratavore_settings::file;

use crate::Reason;
use crate::render::{excerpt, is_unprintable};
use crate::script::WORKSPACE;
use crate::{Gate, Omission, Variables, omission, shell};

/// Lock files are the largest that are read.
pub const FILE_BYTES_MAX: usize = 16 << 20;
/// Of a file that is parsed.
const DATA_BYTES_MAX: usize = 1 << 20;
/// Bounds the work on files that include each other many times. Reading one command costs 1.
const BUDGET: usize = 40_000;

/// Where the tree lies for a plan, whose paths are absolute.
pub(crate) const TOP: &str = "/stratavore-tree";

/// Returns a file's content, or enough of it to show that it exceeds [`FILE_BYTES_MAX`].
pub type ReadFile<'a> = &'a dyn Fn(&str) -> io::Result<Vec<u8>>;

pub(crate) struct Tree<'a> {
    paths: &'a BTreeSet<String>,
    read: ReadFile<'a>,
    sources: RefCell<BTreeSet<String>>,
    notes: RefCell<BTreeSet<String>>,
    omitted: RefCell<Vec<Omission>>,
    unrun_gates: RefCell<Vec<(Gate, Reason)>>,
    parsed: RefCell<BTreeMap<String, Rc<Value>>>,
    budget: Cell<usize>,
}

#[derive(Clone, Copy)]
pub(crate) struct Dir<'a> {
    pub(crate) tree: &'a Tree<'a>,
    /// Relative to the top of the tree.
    pub(crate) path: &'a str,
}

impl<'a> Tree<'a> {
    pub(crate) fn new(paths: &'a BTreeSet<String>, read: ReadFile<'a>) -> Self {
        Self {
            paths,
            read,
            sources: RefCell::default(),
            notes: RefCell::default(),
            omitted: RefCell::default(),
            unrun_gates: RefCell::default(),
            parsed: RefCell::default(),
            budget: Cell::new(BUDGET),
        }
    }

    pub(crate) fn top(&'a self) -> Dir<'a> {
        Dir { tree: self, path: "" }
    }

    pub(crate) fn dir(&'a self, path: &'a str) -> Dir<'a> {
        Dir { tree: self, path }
    }

    pub(crate) fn note(&self, text: String) {
        self.notes.borrow_mut().insert(excerpt(&text.replace('\n', " "), 400));
    }

    pub(crate) fn omit(&self, omission: Omission) {
        self.omitted.borrow_mut().push(omission);
    }

    /// For what can change a test's result, so that a comment in the file is not enough.
    pub(crate) fn omit_and_note(&self, omission: Omission) {
        self.note(omission.to_string());
        self.omit(omission);
    }

    /// Records that no check runs this gate of CI.
    pub(crate) fn lose_gate(&self, gate: Gate, reason: Reason) {
        let mut all = self.unrun_gates.borrow_mut();
        if all.iter().all(|(known, _)| *known != gate) {
            all.push((gate, reason));
        }
    }

    pub(crate) fn has_unrun_suites(&self) -> bool {
        self.unrun_gates.borrow().iter().any(|(gate, _)| gate.is_test)
    }

    pub(crate) fn take_unrun_gates(&self) -> Vec<(Gate, Reason)> {
        self.unrun_gates.take()
    }

    /// Returns whether the work may go on.
    pub(crate) fn spend(&self, cost: usize) -> bool {
        self.budget.set(self.budget.get().saturating_sub(cost));
        if self.budget.get() == 0 {
            self.note("the CI configuration is too large to translate completely".into());
        }
        self.budget.get() > 0
    }

    /// Each phase has its own budget, so that a huge workflow does not stop the manifests from being read.
    pub(crate) fn renew_budget(&self) {
        self.budget.set(BUDGET);
    }

    /// The sources, the notes and the omissions.
    pub(crate) fn into_findings(self) -> (BTreeSet<String>, BTreeSet<String>, Vec<Omission>) {
        (self.sources.into_inner(), self.notes.into_inner(), omission::summarize(self.omitted.into_inner()))
    }
}

pub(crate) fn absolute(path: &str) -> PathBuf {
    stratavore_commands::join(Path::new(TOP), path)
}

pub(crate) fn relative(path: &Path) -> Option<&str> {
    path.strip_prefix(TOP).ok()?.to_str()
}

impl Files for Tree<'_> {
    fn top(&self) -> &Path {
        Path::new(TOP)
    }

    fn read(&self, path: &Path) -> Option<String> {
        let name = relative(path).filter(|name| self.paths.contains(*name))?;
        Some(self.dir("").text(name)).filter(|text| text.len() <= DATA_BYTES_MAX)
    }

    fn is_file(&self, path: &Path) -> bool {
        relative(path).is_some_and(|name| self.paths.contains(name))
    }

    fn entries(&self, dir: &Path) -> Vec<String> {
        let Some(prefix) = relative(dir).map(|dir| self.dir(dir).join("")) else { return Vec::new() };
        let mut names = BTreeSet::new();
        let mut next = prefix.clone();
        while let Some(rest) = self.paths.range(next..).next().and_then(|path| path.strip_prefix(&prefix)) {
            // `0` follows `/`, so this skips all files of a directory.
            let (name, successor) = rest.split_once('/').map_or((rest, '\0'), |(name, _)| (name, '0'));
            names.insert(name.to_owned());
            next = format!("{prefix}{name}{successor}");
        }
        names.into_iter().collect()
    }

    fn has_variable(&self, _: &str) -> bool {
        false
    }
}

impl<'a> Dir<'a> {
    pub(crate) fn join(self, name: &str) -> String {
        if self.path.is_empty() { name.into() } else { format!("{}/{name}", self.path) }
    }

    pub(crate) fn has(self, name: &str) -> bool {
        self.tree.paths.contains(&self.join(name))
    }

    /// Like [`Self::has`], and the file then counts as a source.
    pub(crate) fn uses(self, name: &str) -> bool {
        let is_there = self.has(name);
        self.tree.sources.borrow_mut().extend(is_there.then(|| self.join(name)));
        is_there
    }

    /// All files below it, relative to it.
    pub(crate) fn files(self) -> impl Iterator<Item = &'a str> {
        let prefix = self.join("");
        self.tree.paths.range(prefix.clone()..).map_while(move |path| path.strip_prefix(&prefix))
    }

    /// With LF as the line end. A file that is missing or unreadable is empty.
    pub(crate) fn text(self, name: &str) -> String {
        if !self.has(name) {
            return String::new();
        }
        match (self.tree.read)(&self.join(name)) {
            Ok(bytes) if bytes.len() > FILE_BYTES_MAX => self.skip(name, "it is larger than 16 MiB"),
            // An author's name in Latin-1 changes nothing that matters here.
            Ok(bytes) => (file::decode(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into()))
                .replace("\r\n", "\n")
                .replace('\r', "\n"),
            Err(error) => self.skip(name, error),
        }
    }

    /// Parses JSON, TOML or YAML, as the name says. A file that is missing or invalid is null.
    pub(crate) fn data(self, name: &str) -> Rc<Value> {
        Rc::clone(
            self.tree.parsed.borrow_mut().entry(self.join(name)).or_insert_with(|| self.parse(name).into()),
        )
    }

    fn parse(self, name: &str) -> Value {
        let text = self.text(name);
        if text.trim().is_empty() {
            Value::Null
        } else if text.len() > DATA_BYTES_MAX {
            self.skip(name, "it is larger than 1 MiB")
        } else if name.ends_with(".json") {
            jsonc_parser::parse_to_serde_value(&text, &Default::default())
                .unwrap_or_else(|error| self.skip(name, error))
        } else if name.ends_with(".toml") {
            let parsed = text.parse::<toml_edit::DocumentMut>();
            parsed.map_or_else(|error| self.skip(name, error), |document| from_toml(document.as_item()))
        } else {
            // Otherwise the key `on` of a workflow would be `true`.
            let options = serde_saphyr::options! { with_snippet: false, strict_booleans: true };
            serde_saphyr::from_str_with_options(&text, options).unwrap_or_else(|error| self.skip(name, error))
        }
    }

    fn skip<T: Default>(self, name: &str, why: impl Display) -> T {
        let why = why.to_string();
        self.tree.note(format!(
            "{} cannot be read: {:.200}",
            self.join(name),
            why.lines().next().unwrap_or_default()
        ));
        T::default()
    }

    /// Whether the `.gitignore` files of the repository would hide a new file of this name.
    pub(crate) fn ignores(self, name: &str) -> bool {
        let path = self.join(name);
        let starts = Vec::from_iter([0].into_iter().chain(path.match_indices('/').map(|(at, _)| at + 1)));
        let lists = Vec::from_iter(
            starts.iter().map(|&at| self.tree.top().text(&format!("{}.gitignore", &path[..at]))),
        );
        // For each directory on the way and for the file itself, the last rule that fits counts.
        let is_ignored = |level: usize| {
            let end = starts.get(level + 1).copied().unwrap_or(path.len());
            let rules = (0..=level).flat_map(|outer| lists[outer].lines().map(move |rule| (outer, rule)));
            let last = rules.rev().find(|(outer, rule)| fits_ignore_rule(&path[starts[*outer]..end], rule));
            last.is_some_and(|(_, rule)| !rule.starts_with('!'))
        };
        !self.has(name) && (0..starts.len()).any(is_ignored)
    }
}

/// The path of a directory ends with a slash.
fn fits_ignore_rule(path: &str, rule: &str) -> bool {
    let rule = rule.trim_end().trim_start_matches('!');
    let pattern = rule.trim_end_matches('/');
    let name = path.trim_end_matches('/');
    let subject = if pattern.contains('/') { name } else { crate::pattern::file_name(name) };
    let options = glob::MatchOptions { require_literal_separator: true, ..glob::MatchOptions::new() };
    (path.ends_with('/') || !rule.ends_with('/'))
        && rule.matches('*').count() <= 6
        && glob::Pattern::new(pattern.trim_start_matches('/'))
            .is_ok_and(|pattern| pattern.matches_with(subject, options))
}

fn from_toml(item: &toml_edit::Item) -> Value {
    if let Some(table) = item.as_table_like() {
        table.iter().map(|(key, item)| (key, from_toml(item))).collect()
    } else if let Some(text) = item.as_str() {
        text.into()
    } else {
        (0_usize..).map_while(|at| item.get(at)).map(from_toml).collect()
    }
}

pub(crate) fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// The items of a list, or the one value.
pub(crate) fn items(value: &Value) -> &[Value] {
    match value {
        Value::Null => &[],
        Value::Array(all) => all,
        one => std::slice::from_ref(one),
    }
}

pub(crate) fn texts(value: &Value) -> impl Iterator<Item = &str> {
    items(value).iter().filter_map(Value::as_str)
}

pub(crate) fn text_of(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        _ => value.to_string(),
    }
}

/// GitLab also allows `NAME: {value: text}`.
pub(crate) fn variables(value: &Value) -> Variables {
    let named = entries(value).filter(|(name, _)| shell::is_name(name) && name.len() < 100);
    named.map(|(name, value)| (name.clone(), text_of(value.get("value").unwrap_or(value)))).collect()
}

/// Mappings are merged key by key, and any other value is replaced.
pub(crate) fn merge(base: &mut Value, other: &Value) {
    if base.is_object() && other.is_object() {
        entries(other).for_each(|(key, value)| merge(&mut base[key], value));
    } else if !other.is_null() {
        *base = other.clone();
    }
}

/// The path from the top of the tree. There is none if it leaves the tree or depends on a variable.
pub(crate) fn resolve_path(dir: &str, path: &str) -> Option<String> {
    let (dir, path) =
        path.strip_prefix(WORKSPACE).map_or((dir, path), |rest| ("", rest.trim_start_matches('/')));
    if path.starts_with(['/', '~']) || path.contains(['$', '`', '*']) || path.contains(is_unprintable) {
        return None;
    }
    let mut parts = Vec::new();
    for part in dir.split('/').chain(path.split('/')) {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()?),
            _ => parts.push(part),
        }
    }
    Some(parts.join("/"))
}

pub(crate) fn is_within(path: &str, dir: &str) -> bool {
    Path::new(path).starts_with(dir)
}
