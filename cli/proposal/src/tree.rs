//! Reads a repository's files as text or as data, and notes which were used and which could not be.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::io;

use serde_json::Value;
use stratavore_settings::file;

/// Lock files are the largest that are read.
pub const FILE_BYTES_MAX: usize = 16 << 20;
/// Of a file that is parsed.
const DATA_BYTES_MAX: usize = 1 << 20;
/// Packages in these are not the repository's product.
const AUXILIARY: &str = "bench benches benchmark benchmarks demo doc docs e2e example examples fixtures fuzz \
    node_modules samples scripts site test testdata tests third_party tools vendor website";

/// Returns a file's content, or enough of it to show that it exceeds [`FILE_BYTES_MAX`].
pub type ReadFile<'a> = &'a dyn Fn(&str) -> io::Result<Vec<u8>>;

pub(crate) struct Tree<'a> {
    paths: &'a BTreeSet<String>,
    read: ReadFile<'a>,
    sources: RefCell<BTreeSet<String>>,
    notes: RefCell<BTreeSet<String>>,
}

#[derive(Clone, Copy)]
pub(crate) struct Dir<'a> {
    pub(crate) tree: &'a Tree<'a>,
    /// Relative to the top of the tree.
    pub(crate) path: &'a str,
}

impl<'a> Tree<'a> {
    pub(crate) fn new(paths: &'a BTreeSet<String>, read: ReadFile<'a>) -> Self {
        Self { paths, read, sources: RefCell::default(), notes: RefCell::default() }
    }

    pub(crate) fn top(&'a self) -> Dir<'a> {
        Dir { tree: self, path: "" }
    }

    /// The outermost directories, at most two levels down, that have one of these files.
    pub(crate) fn directories_with(&'a self, names: &[&str]) -> Vec<Dir<'a>> {
        let is_auxiliary =
            |part: &str| part.starts_with('.') || AUXILIARY.split(' ').any(|name| name == part);
        let found: BTreeSet<&str> = (self.paths.iter().filter_map(|path| path.rsplit_once('/')))
            .filter(|(dir, name)| names.contains(name) && dir.matches('/').count() < 2)
            .map(|(dir, _)| dir)
            .filter(|dir| !dir.split('/').any(is_auxiliary))
            .collect();
        let is_outermost = |dir: &&&str| dir.split_once('/').is_none_or(|(outer, _)| !found.contains(outer));
        found.iter().filter(is_outermost).map(|path| Dir { tree: self, path }).collect()
    }

    pub(crate) fn note(&self, text: String) {
        self.notes.borrow_mut().insert(text);
    }

    /// The sources and the notes.
    pub(crate) fn into_findings(self) -> (BTreeSet<String>, BTreeSet<String>) {
        (self.sources.into_inner(), self.notes.into_inner())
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
    pub(crate) fn data(self, name: &str) -> Value {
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

    /// Whether a `.gitignore` here or at the top names this directory.
    pub(crate) fn ignores(self, name: &str) -> bool {
        let rules = self.text(".gitignore") + "\n" + &self.tree.top().text(".gitignore");
        rules.lines().any(|line| line.trim().trim_matches(['/', '*']) == name)
    }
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

/// The texts of a list, or the one text.
pub(crate) fn texts(value: &Value) -> impl Iterator<Item = &str> {
    value
        .as_array()
        .map_or_else(|| std::slice::from_ref(value), Vec::as_slice)
        .iter()
        .filter_map(Value::as_str)
}

/// A text or number that needs no variable of CI.
pub(crate) fn literal(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => (!text.contains('$')).then(|| text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    }
}
