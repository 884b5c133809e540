//! Reads the `workspace` section of `.stratavore.yaml` at the top of a work tree. It says which git-ignored files go into
//! checkpoints, and how to recreate the other ignored files after a restore.

use std::io::ErrorKind;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};

pub(crate) const NAME: &str = ".stratavore.yaml";

/// The section `workspace`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// Files that go into checkpoints although git ignores them: paths or globs, relative to the top of the tree.
    pub carry: Vec<String>,
    /// A shell command that recreates the files that were left out.
    pub setup: Option<String>,
}

#[derive(Deserialize)]
struct Document {
    #[serde(alias = "Workspace", alias = "WORKSPACE")]
    workspace: Option<Section>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Section {
    #[serde(alias = "Carry", alias = "CARRY")]
    carry: Option<Vec<String>>,
    #[serde(alias = "Setup", alias = "SETUP")]
    setup: Option<String>,
}

impl Settings {
    /// The defaults if there is no such file.
    pub fn read(tree: &Path) -> Result<Self> {
        let path = tree.join(NAME);
        match path.metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            Ok(found) if !found.is_file() => Err("it is not a regular file".to_owned()),
            Ok(found) if found.len() > 1 << 20 => Err("it is larger than 1 MiB".to_owned()),
            _ => std::fs::read(&path).map_err(|error| error.to_string()).and_then(|bytes| parse(&bytes)),
        }
        .map_err(|why| Error::Settings { path, why })
    }
}

fn parse(bytes: &[u8]) -> std::result::Result<Settings, String> {
    let text = decode(bytes).ok_or("it is neither UTF-8 nor UTF-16")?;
    let options = serde_saphyr::options! { with_snippet: false };
    let document: Option<Document> =
        serde_saphyr::from_str_with_options(text.trim_start_matches('\u{feff}'), options)
            .map_err(|error| error.render_with_formatter(&serde_saphyr::UserMessageFormatter))?;
    let section = document.and_then(|document| document.workspace).unwrap_or_default();
    let carry = section.carry.unwrap_or_default();
    let leaves = |name: &&String| {
        name.is_empty()
            || name.starts_with('/')
            || name.contains('\0')
            || name.split('/').any(|part| part == "..")
    };
    match carry.iter().find(leaves) {
        Some(name) => Err(format!("{name:?} under carry is not a relative path inside the tree")),
        None => Ok(Settings { carry, setup: section.setup.filter(|setup| !setup.trim().is_empty()) }),
    }
}

fn decode(bytes: &[u8]) -> Option<String> {
    let unit = match bytes {
        [0xff, 0xfe, ..] | [_, 0, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, _, ..] => u16::from_be_bytes,
        _ => return String::from_utf8(bytes.to_vec()).ok(),
    };
    let (pairs, []) = bytes.as_chunks::<2>() else { return None };
    char::decode_utf16(pairs.iter().copied().map(unit)).map(|c| c.ok()).collect()
}
