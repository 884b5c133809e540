//! Writes git trees. Their ids are computed here, so that git is given only the few directories that have changed.

use std::io::Write;

use crate::error::{Result, damaged_error};
use crate::git::{lossy_string, split_once, to_hex};
use crate::manifest::DIRECTORY;
use crate::store::{Entry, Format, Store};

struct Child<'a> {
    name: &'a [u8],
    mode: u32,
    id: std::borrow::Cow<'a, str>,
}

struct Tree<'a> {
    id: String,
    children: Vec<Child<'a>>,
}

impl Store {
    /// Writes the git tree of these entries, which must be sorted by path, and returns its id.
    pub(crate) fn write_tree(&self, entries: &[Entry]) -> Result<String> {
        let mut trees = Vec::new();
        let top = add_trees(self.format, entries, 0, &mut trees);
        let existing = self.existing_ids(trees.iter().map(|tree| &tree.id), None)?;
        // Git claims to have the empty tree without having stored it.
        trees.retain(|tree| !existing.contains(&tree.id) || tree.children.is_empty());
        if trees.is_empty() {
            return Ok(top);
        }
        let mut input = Vec::new();
        for tree in &trees {
            for Child { name, mode, id } in &tree.children {
                let kind = if *mode == DIRECTORY { "tree" } else { "blob" };
                input.extend([format!("{mode:o} {kind} {id}\t").as_bytes(), name, b"\0"].concat());
            }
            input.push(0);
        }
        let written = lossy_string(&self.git("mktree -z --batch --missing").run_with_input(&input)?);
        if written.lines().eq(trees.iter().map(|tree| &tree.id)) {
            Ok(top)
        } else {
            Err(damaged_error("git has given one of its directories an unexpected id"))
        }
    }
}

/// Adds one directory after all that are in it, and returns its id. Its path is the first `prefix_len` bytes of each entry's.
fn add_trees<'a>(
    format: Format,
    mut entries: &'a [Entry],
    prefix_len: usize,
    trees: &mut Vec<Tree<'a>>,
) -> String {
    let mut children = Vec::new();
    while let Some(first) = entries.first() {
        let rest = &first.path[prefix_len..];
        let mut count = 1;
        children.push(match split_once(rest, b'/') {
            Some((name, _)) => {
                let prefix = &first.path[..=prefix_len + name.len()];
                count = entries.partition_point(|entry| entry.path.starts_with(prefix));
                Child {
                    name,
                    mode: DIRECTORY,
                    id: add_trees(format, &entries[..count], prefix.len(), trees).into(),
                }
            }
            None => Child { name: rest, mode: first.mode, id: first.id.as_str().into() },
        });
        entries = &entries[count..];
    }
    let mut content = Vec::new();
    let digit = |byte: u8| (byte & 0xf) + 9 * (byte >> 6);
    for Child { name, mode, id } in &children {
        write!(content, "{mode:o} ").ok();
        content.extend_from_slice(name);
        content.push(0);
        content.extend(id.as_bytes().as_chunks().0.iter().map(|&[high, low]| digit(high) << 4 | digit(low)));
    }
    let id = to_hex(&format.hash(&[format!("tree {}\0", content.len()).as_bytes(), &content]));
    trees.push(Tree { id: id.clone(), children });
    id
}
