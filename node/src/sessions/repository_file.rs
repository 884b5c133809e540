//! Reads `.stratavore.yaml` from a project's repository before a launch, because quotas apply before any host has fetched it.
//!
//! The file of the base branch counts, whatever branch the session starts from. So nobody changes a limit by pushing a branch.
//! If that file cannot be used, the last known settings apply. The session's host then notices the difference, and tells the person.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use stratavore_checkpoint::Remote;
use stratavore_model::{ProjectFile, ProjectName, SessionRecord, State};
use stratavore_proto::v1;
use stratavore_settings::project::{self, BYTES_MAX, NAME};
use stratavore_settings::quotas::Quota;

use super::Sessions;
use super::repositories::in_background;
use crate::convert::project::project_file_from_proto;
use crate::project_file::FetchedProjectFile;

/// A launch waits no longer. The reading goes on, and serves the next one.
const PATIENCE: Duration = Duration::from_secs(5);
/// The tasks of one workflow ask the server once.
const REUSE_TIME: Duration = Duration::from_secs(1);
/// After one launch has waited in vain, others do not wait while its reading may still be under way.
const SLOW_REUSE_TIME: Duration = Duration::from_secs(30);

/// The last reading for each project.
#[derive(Default)]
pub(super) struct Readings(Mutex<BTreeMap<ProjectName, Reading>>);

#[derive(Clone)]
struct Reading {
    /// The repository's URL and the base branch.
    source: (String, String),
    /// Until then, the server is not asked again.
    expires: Instant,
    known: Option<Version>,
    /// Why `known` may be outdated.
    failure: Option<String>,
}

/// The file as one commit has it.
#[derive(Clone)]
struct Version {
    commit: Option<String>,
    /// Empty if there is no file.
    content: Vec<u8>,
}

impl Sessions {
    /// The result has a warning unless it has the current file.
    pub(crate) async fn repository_file(&self, project: &ProjectName) -> FetchedProjectFile {
        let source = self.raft.read(|state| {
            let repository = state.project(project)?.repository.as_ref()?;
            Some((repository.url.clone(), repository.branch.clone()))
        });
        let Some(source) = source else { return FetchedProjectFile::default() };
        let reading = self.current_reading(project, source).await;
        reading.to_fetched(|| self.raft.read(|state| file_of_last_launch(state, project, &reading.source.0)))
    }

    /// Whether the base branch has a file with a setup, as [`Self::repository_file`] has last read it. `None` if that is unknown.
    pub(crate) fn repository_has_file(&self, project: &ProjectName) -> Option<bool> {
        let readings = self.file_readings.0.lock();
        Some(project::has_setup(&readings.get(project)?.known.as_ref()?.content))
    }

    async fn current_reading(&self, project: &ProjectName, source: (String, String)) -> Reading {
        let last = self.file_readings.0.lock().get(project).cloned().filter(|last| last.source == source);
        let began = Instant::now();
        let known = match last {
            Some(last) if began < last.expires => return last,
            last => last.and_then(|last| last.known),
        };
        let mut reading = Reading { source, expires: began, known, failure: None };
        let read = Box::pin(self.read_again(project, reading.clone()));
        let (failure, reuse_time) = match tokio::time::timeout(PATIENCE, read).await {
            Ok(Ok(new)) => return new,
            Ok(Err(why)) => (why, REUSE_TIME),
            Err(_) => ("the server is slow to answer".into(), SLOW_REUSE_TIME),
        };
        let mut readings = self.file_readings.0.lock();
        // Another reading may have succeeded meanwhile.
        let is_newer = |other: &&Reading| {
            other.source == reading.source && other.failure.is_none() && other.expires > began
        };
        if let Some(newer) = readings.get(project).filter(is_newer) {
            return newer.clone();
        }
        reading.expires = Instant::now() + reuse_time;
        reading.failure = Some(failure);
        readings.insert(project.clone(), reading.clone());
        reading
    }

    async fn read_again(&self, project: &ProjectName, mut reading: Reading) -> Result<Reading, String> {
        let remote = self.project_remote(project).await?;
        let (readings, project) = (Arc::clone(&self.file_readings), project.clone());
        let read = move || -> Result<Reading, String> {
            let version = read_version(&remote, &reading.source.1, reading.known.take());
            reading.known = Some(version.map_err(|error| format!("{:.300}", error.to_string()))?);
            reading.expires = Instant::now() + REUSE_TIME;
            readings.0.lock().insert(project, reading.clone());
            Ok(reading)
        };
        in_background(read).await.map_err(|failure| failure.to_string())?
    }
}

/// Fetches nothing if the branch is still at the commit of `known`.
fn read_version(
    remote: &Remote,
    branch: &str,
    known: Option<Version>,
) -> stratavore_checkpoint::Result<Version> {
    let refs = remote.list()?;
    let branch = if branch.is_empty() { refs.default_branch.as_str() } else { branch };
    let commit = refs.branches.get(branch).cloned();
    let likely = match known {
        Some(known) if known.commit == commit => return Ok(known),
        known => known.map(|known| known.content).unwrap_or_default(),
    };
    let content =
        if commit.is_some() { remote.read_file(&refs, branch, NAME, BYTES_MAX + 1, &likely)? } else { None };
    Ok(Version { commit, content: content.unwrap_or_default() })
}

/// The settings of the project's newest session from this repository. Unlike a reading, they outlast a node's restart.
fn file_of_last_launch(state: &State, project: &ProjectName, url: &str) -> Option<ProjectFile> {
    let is_from_there = |row: &&SessionRecord| {
        let Some(session) = row.spec.session.as_ref().filter(|_| row.project == *project) else {
            return false;
        };
        session.origin.is_none()
            && !session.has_predecessors
            && session.repository.as_ref().is_some_and(|repository| repository.url == url)
    };
    state.sessions().filter(is_from_there).max_by_key(|row| row.created_at)?.spec.file.as_deref().cloned()
}

fn parse(content: &[u8]) -> Result<ProjectFile, String> {
    let parsed = project::ProjectFile::from_bytes(content)?;
    let [max_runners, max_cpu_milli, max_memory_bytes, max_tokens_per_day] =
        Quota::ALL.map(|quota| parsed.quota(quota));
    Ok(project_file_from_proto(v1::ProjectFile {
        max_runners,
        max_cpu_milli,
        max_memory_bytes,
        max_tokens_per_day,
        description: parsed.description,
        model: parsed.model,
        max_tokens: parsed.max_tokens,
        is_missing: false,
    }))
}

impl Reading {
    fn to_fetched(&self, of_last_launch: impl FnOnce() -> Option<ProjectFile>) -> FetchedProjectFile {
        let (file, why) = match (self.known.as_ref().map(|known| parse(&known.content)), &self.failure) {
            (Some(Ok(file)), None) => return FetchedProjectFile { file: Some(file), ..Default::default() },
            (Some(Ok(file)), Some(why)) => (Some(file), why.clone()),
            // A refusal would also stop the task that is to repair the file.
            (Some(Err(why)), _) => (of_last_launch(), format!("the base branch's file is invalid: {why}")),
            (None, why) => {
                let why = why.as_deref().unwrap_or_default();
                let next = "give the project an HTTPS URL and the secret GIT_TOKEN, or connect its forge";
                (of_last_launch(), format!("this node cannot read the repository: {why}; next: {next}"))
            }
        };
        let warning = if file.is_some() {
            format!("the last known version of {NAME} is used, because {why}")
        } else {
            format!("any quotas and model in {NAME} do not apply, because {why}")
        };
        FetchedProjectFile { file, warnings: vec![warning], is_missing: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_cannot_be_used_leaves_the_last_known_limits_in_force() {
        let (valid, invalid) = (Some("quotas: {max_runners: 2}"), Some("quotas: {max_runners: many}"));
        let earlier = parse(b"quotas: {max_runners: 7}").ok();
        for (content, failure, of_last_launch, runners, warning) in [
            (valid, None, &earlier, Some(2), None),
            (Some(""), None, &earlier, Some(0), None),
            (valid, Some("it is away"), &earlier, Some(2), Some("is used, because it is away")),
            (invalid, None, &earlier, Some(7), Some("is used, because the base branch's file is invalid")),
            (invalid, None, &None, None, Some("do not apply, because the base branch's file is invalid")),
            (None, Some("it is away"), &earlier, Some(7), Some("is used, because this node cannot read")),
            (None, Some("it is away"), &None, None, Some("do not apply, because this node cannot read")),
        ] {
            let reading = Reading {
                source: Default::default(),
                expires: Instant::now(),
                known: content.map(|text| Version { commit: None, content: text.into() }),
                failure: failure.map(String::from),
            };
            let FetchedProjectFile { file, warnings, .. } = reading.to_fetched(|| of_last_launch.clone());
            assert_eq!(file.map(|file| file.quotas.runners), runners, "{content:?} {failure:?}");
            assert_eq!(warnings.len(), usize::from(warning.is_some()), "{warnings:?}");
            assert!(warnings.concat().contains(warning.unwrap_or_default()), "{warnings:?}");
        }
    }
}
