//! Edits git's commit objects, for the trailers that a host adds and the signatures that the leader adds.

use std::collections::BTreeMap;

/// Begins a line in the message of each commit that a session has made.
pub const SESSION_TRAILER: &str = "Stratavore-Session: ";
/// The newest commit of the remote's branch that a session has had. A HEAD that lacks it has been rewritten.
pub const SEEN_REF: &str = "refs/stratavore/seen";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Commit {
    /// Each with its continuation lines, and with its line end.
    headers: Vec<Vec<u8>>,
    pub message: Vec<u8>,
}

impl Commit {
    #[must_use]
    pub fn parse(object: &[u8]) -> Self {
        let mut lines = object.split_inclusive(|byte| *byte == b'\n');
        let mut headers = Vec::<Vec<u8>>::new();
        for line in lines.by_ref().take_while(|line| *line != b"\n") {
            match headers.last_mut().filter(|_| line.starts_with(b" ")) {
                Some(header) => header.extend(line),
                None => headers.push(line.into()),
            }
        }
        Self { headers, message: lines.flatten().copied().collect() }
    }

    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        [&self.headers.concat()[..], b"\n", &self.message].concat()
    }

    #[must_use]
    pub fn is_of_session(&self) -> bool {
        self.message.split(|byte| *byte == b'\n').any(|line| line.starts_with(SESSION_TRAILER.as_bytes()))
    }

    #[must_use]
    pub fn is_signed(&self) -> bool {
        self.headers.iter().any(|header| header.starts_with(b"gpgsig"))
    }

    /// The id of its files.
    #[must_use]
    pub fn tree(&self) -> String {
        let id = self.headers.iter().find_map(|header| header.strip_prefix(b"tree "));
        String::from_utf8_lossy(id.unwrap_or_default().trim_ascii()).into()
    }

    #[must_use]
    pub fn parents(&self) -> Vec<String> {
        let ids = self.headers.iter().filter_map(|header| header.strip_prefix(b"parent "));
        ids.map(|id| String::from_utf8_lossy(id.trim_ascii()).into()).collect()
    }

    /// What a rebase keeps: the author with the time, and the message.
    #[must_use]
    pub fn authorship(&self) -> (Option<&[u8]>, &[u8]) {
        (self.headers.iter().find_map(|header| header.strip_prefix(b"author ")), &self.message)
    }

    /// Gives it one parent and other files. A signature would no longer hold, so it goes. `committer` is `NAME <ADDRESS> TIME`.
    pub fn move_onto(&mut self, parent: &str, tree: &str, committer: &str) {
        let outdated: [&[u8]; 4] = [b"tree ", b"parent ", b"gpgsig", b"mergetag "];
        self.headers.retain(|header| !outdated.iter().any(|name| header.starts_with(name)));
        self.headers.insert(0, format!("tree {tree}\n").into());
        self.headers.insert(1, format!("parent {parent}\n").into());
        for header in self.headers.iter_mut().filter(|header| header.starts_with(b"committer ")) {
            *header = format!("committer {committer}\n").into();
        }
    }

    /// Call it after [`Self::move_onto`].
    pub fn add_parent(&mut self, parent: &str) {
        self.headers.insert(1 + self.parents().len(), format!("parent {parent}\n").into());
    }

    pub fn set_tree(&mut self, id: &str) {
        for header in self.headers.iter_mut().filter(|header| header.starts_with(b"tree ")) {
            *header = format!("tree {id}\n").into();
        }
    }

    /// `new_ids` is by the old ones.
    pub fn replace_parents(&mut self, new_ids: &BTreeMap<String, String>) {
        for header in &mut self.headers {
            let parent = header.strip_prefix(b"parent ").and_then(|id| str::from_utf8(id).ok());
            if let Some(new) = parent.and_then(|id| new_ids.get(id.trim_end())) {
                *header = format!("parent {new}\n").into();
            }
        }
    }

    /// Makes it the text that `committer` signs, who is `NAME <ADDRESS>`. The time stays.
    pub(crate) fn prepare_for(&mut self, committer: &str) {
        self.headers.retain(|header| !header.starts_with(b"gpgsig"));
        for header in self.headers.iter_mut().filter(|header| header.starts_with(b"committer ")) {
            let time = header.rsplit(|byte| *byte == b'>').next().unwrap_or_default();
            *header = [b"committer ", committer.as_bytes(), time].concat();
        }
    }

    pub(crate) fn add_header(&mut self, name: &str, value: &str) {
        self.headers.push(format!("{name} {}\n", value.trim_end().replace('\n', "\n ")).into());
    }
}
