//! The `sources` section: what `init` found in the repository's other files. A host compares it with what they have now.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::document;
use super::schema::keys_of;
use crate::file;

/// What the file was derived from. `stratavore init` writes it, and results warn when the repository no longer agrees with it.
#[derive(Debug, Clone, Default, PartialEq, Eq, JsonSchema)]
#[schemars(default, deny_unknown_fields)]
pub struct Sources {
    /// The tests, lints and builds of CI, by job. `stratavore init` writes this section; results warn when it is out of date.
    pub gates: Vec<SourceJob>,
    /// The versions that were copied, and not referred to.
    pub versions: Vec<SourceVersion>,
    /// The commands with which CI installs what those gates need.
    #[schemars(extend("examples" = [["npm ci"]]))]
    pub installs: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SourceJob {
    /// The CI file.
    #[schemars(example = &".github/workflows/ci.yml")]
    pub file: String,
    /// The job's name.
    #[schemars(example = &"test")]
    pub job: Option<String>,
    /// Its gates, as CI spells them.
    #[schemars(extend("examples" = [["npm test"]]))]
    pub commands: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SourceVersion {
    /// The file that names the version.
    #[schemars(example = &".github/workflows/ci.yml")]
    pub file: String,
    /// The language or database.
    #[schemars(example = &"node")]
    pub name: String,
    /// The version or range, in quotes.
    #[schemars(example = &"22")]
    pub version: String,
}

impl Sources {
    /// Reads the content of a settings file. `None` if it has no such section.
    pub fn parse(bytes: &[u8]) -> Result<Option<Self>, String> {
        let leaves = document::leaves(&file::decode(bytes).map_err(|error| error.to_string())?)?;
        let mut found: Option<Self> = None;
        document::read_section(&leaves, "sources", |key, leaf| {
            let sources = found.get_or_insert_default();
            let invalid =
                |error: serde_json::Error| format!("{} is invalid: {:.100}", leaf.path, error.to_string());
            match key {
                None | Some("gates" | "versions" | "installs") if leaf.typed.is_null() => {}
                Some("gates") => sources.gates = Vec::deserialize(&leaf.typed).map_err(invalid)?,
                Some("versions") => sources.versions = Vec::deserialize(&leaf.typed).map_err(invalid)?,
                Some("installs") => sources.installs = Vec::deserialize(&leaf.typed).map_err(invalid)?,
                _ => return Err(format!("sources is a section with the lists {}", keys_of::<Self>())),
            }
            Ok(())
        })?;
        Ok(found)
    }
}
