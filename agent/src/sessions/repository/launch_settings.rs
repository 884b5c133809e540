//! Tells when a session runs without the quotas or the model of its repository's project file.
//!
//! A node reads that file before the launch. It may lack access, or find the file invalid, and nobody watches the launch of an issue or
//! a schedule. The host has the repository, so it knows whether anything was lost, and its notes reach the result and the pull request.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use stratavore_proto::v1;
use stratavore_settings::project::{NAME, ProjectFile};
use stratavore_settings::quotas::Quota;

use crate::sessions::Error;
use crate::sessions::work::Git;

/// The part of the project file that a node applies.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::sessions) struct LaunchSettings {
    /// In the order of [`Quota::ALL`].
    quotas: [u64; 4],
    model: String,
    max_tokens: u64,
}

impl From<v1::ProjectFile> for LaunchSettings {
    fn from(file: v1::ProjectFile) -> Self {
        Self {
            quotas: [file.max_runners, file.max_cpu_milli, file.max_memory_bytes, file.max_tokens_per_day],
            model: file.model,
            max_tokens: file.max_tokens,
        }
    }
}

impl LaunchSettings {
    fn parse(content: &[u8]) -> Result<Self, String> {
        let file = ProjectFile::from_bytes(content)?;
        let quotas = Quota::ALL.map(|quota| file.quota(quota));
        Ok(Self { quotas, model: file.model, max_tokens: file.max_tokens })
    }

    /// Says how these settings fall short of the file with this content.
    fn compare_with(&self, content: &[u8]) -> Option<String> {
        let used = if *self == Self::default() {
            format!("without the quotas and the model of {NAME}")
        } else {
            format!("with the quotas and the model of another version of {NAME}")
        };
        match Self::parse(content) {
            Ok(found) if found == *self => None,
            Ok(_) => Some(format!(
                "this session runs {used}, because the base branch's file changed after the launch, or the node could not read it; \
                 next: if this repeats, give the project an HTTPS URL and the secret GIT_TOKEN, or connect its forge"
            )),
            Err(why) => Some(format!(
                "this session runs {used}, because the base branch's file is invalid: {why:.300}; next: correct that file"
            )),
        }
    }
}

/// A job: compares the settings of the launch with the file at the ref `base`.
pub(in crate::sessions) fn unapplied_settings(
    tree: PathBuf,
    base: String,
    applied: LaunchSettings,
) -> Result<Option<String>, Error> {
    Ok(applied.compare_with(&Git(&tree).file(&base, NAME)?.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_settings_that_differ_from_the_file_are_reported() {
        let all = "quotas: {max_runners: 1, max_cpu: 2, max_memory: 3G, max_tokens_per_day: 4}\nclaude: {model: opus}";
        let read = LaunchSettings::from(v1::ProjectFile {
            max_runners: 1,
            max_cpu_milli: 2000,
            max_memory_bytes: 3 << 30,
            max_tokens_per_day: 4,
            model: "opus".into(),
            ..Default::default()
        });
        let unread = LaunchSettings::default();
        for (applied, content) in [(&read, all), (&unread, ""), (&unread, "checks: make test")] {
            assert_eq!(applied.compare_with(content.as_bytes()), None, "{content}");
        }
        for (applied, content, used, why) in [
            (&unread, all, "without the quotas", "could not read it"),
            (&unread, "claude: {model: opus}", "without the quotas", "could not read it"),
            (&read, "quotas: {max_runners: 1}", "another version", "could not read it"),
            (&unread, "quotas: {max_runners: many}", "without the quotas", "is invalid: line 1"),
            (&read, "quotas: [", "another version", "is invalid"),
        ] {
            let note = applied.compare_with(content.as_bytes()).unwrap();
            assert!(note.contains(used) && note.contains(why), "{content}: {note}");
        }
    }
}
