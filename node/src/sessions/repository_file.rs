//! Reads `.stratavore.yaml` from a project's repository before a launch, because quotas apply before any host has fetched it.
//!
//! The file of the base branch counts, whatever branch the session starts from. So nobody changes a limit by pushing a branch.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use stratavore_checkpoint::Remote;
use stratavore_model::{ProjectFile, ProjectName};
use stratavore_proto::v1;
use stratavore_settings::project::{self, NAME};
use stratavore_settings::quotas::Quota;

use super::Sessions;
use super::repositories::in_background;
use crate::convert::project::project_file_from_proto;
use crate::project_file::FetchedProjectFile;

/// A launch waits no longer. The reading goes on, and serves the next one.
const PATIENCE: Duration = Duration::from_secs(5);
/// The tasks of one workflow ask the server once.
const REUSE_TIME: Duration = Duration::from_secs(1);
const BYTES_MAX: u64 = 64 << 10;

/// The last reading for each project.
#[derive(Default)]
pub(super) struct Readings(Mutex<BTreeMap<ProjectName, Reading>>);

#[derive(Clone)]
struct Reading {
    /// The repository's URL and the base branch.
    source: (String, String),
    at: Instant,
    known: Option<Version>,
    /// Why `known` may be outdated.
    failure: Option<String>,
}

/// The file as one commit has it.
#[derive(Clone)]
struct Version {
    commit: Option<String>,
    file: Result<ProjectFile, String>,
}

impl Sessions {
    /// The result has no file if that cannot be read, and a warning then says why.
    pub(crate) async fn repository_file(&self, project: &ProjectName) -> FetchedProjectFile {
        let source = self.raft.read(|state| {
            let repository = state.project(project)?.repository.as_ref()?;
            Some((repository.url.clone(), repository.branch.clone()))
        });
        let Some(source) = source else { return FetchedProjectFile::default() };
        let last = self.file_readings.0.lock().get(project).cloned().filter(|last| last.source == source);
        if let Some(last) = last.as_ref().filter(|last| last.at.elapsed() < REUSE_TIME) {
            return last.to_fetched();
        }
        let mut reading =
            Reading { source, at: Instant::now(), known: last.and_then(|last| last.known), failure: None };
        let read = Box::pin(self.read_again(project, reading.clone()));
        let failure = match tokio::time::timeout(PATIENCE, read).await {
            Ok(Ok(new)) => return new.to_fetched(),
            Ok(Err(why)) => why,
            Err(_) => "the server is slow to answer".into(),
        };
        (reading.at, reading.failure) = (Instant::now(), Some(failure));
        self.file_readings.0.lock().insert(project.clone(), reading.clone());
        reading.to_fetched()
    }

    async fn read_again(&self, project: &ProjectName, mut reading: Reading) -> Result<Reading, String> {
        let remote = self.project_remote(project).await.ok_or("this node may not contact other systems")?;
        let (readings, project) = (Arc::clone(&self.file_readings), project.clone());
        let read = move || -> Result<Reading, String> {
            let version = read_version(&remote, &reading.source.1, reading.known.take());
            reading.known = Some(version.map_err(|error| format!("{:.300}", error.to_string()))?);
            reading.at = Instant::now();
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
    if let Some(known) = known.filter(|known| known.commit == commit) {
        return Ok(known);
    }
    let content = if commit.is_some() { remote.read_file(&refs, branch, NAME, BYTES_MAX + 1)? } else { None };
    Ok(Version {
        commit,
        file: content.map_or_else(|| Ok(ProjectFile::default()), |content| parse(&content)),
    })
}

fn parse(content: &[u8]) -> Result<ProjectFile, String> {
    if content.len() as u64 > BYTES_MAX {
        return Err(format!("it is larger than {} KiB", BYTES_MAX >> 10));
    }
    let text = stratavore_settings::file::decode(content).map_err(|error| error.to_string())?;
    let parsed = project::ProjectFile::parse(&text)?;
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
    }))
}

impl Reading {
    fn to_fetched(&self) -> FetchedProjectFile {
        let unused = format!("the sections quotas and claude of {NAME} do not apply");
        let (file, warning) = match (self.known.as_ref().map(|known| &known.file), &self.failure) {
            (Some(Ok(file)), None) => (Some(file.clone()), None),
            (Some(Ok(file)), Some(why)) => {
                (Some(file.clone()), Some(format!("the last known version of {NAME} is used, because {why}")))
            }
            // A refusal would also stop the task that is to repair the file.
            (Some(Err(why)), _) => {
                (None, Some(format!("{unused}, because the base branch's file is invalid: {why}")))
            }
            (None, why) => {
                let why = why.as_deref().unwrap_or_default();
                let next = "give the project an HTTPS URL and the secret GIT_TOKEN, or connect its forge";
                (
                    None,
                    Some(format!(
                        "{unused}, if it has any, because this node cannot read the repository: {why}; next: {next}"
                    )),
                )
            }
        };
        FetchedProjectFile { file, warnings: Vec::from_iter(warning) }
    }
}
