//! Fetches the *project file*, `.stratavore.yaml`, from a host that has the project's directory. A node does this before it
//! proposes a launch. The Raft state machine can then apply the file's quotas and its limits on AI model tokens, and the user
//! sees any warnings about the file.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt;
use stratavore_model::session::Workspace;
use stratavore_model::state::query;
use stratavore_model::{Actor, HostId, HostRecord, HostState, NodeId, ProjectFile, ProjectName};
use stratavore_model::{ProjectRecord, Rejected, RunnerSpec, State};
use stratavore_proto::v1::{self, host_stream_reply, stream_header};
use stratavore_raft::Handle;
use stratavore_settings::project::NAME as FILE_NAME;

use crate::convert;
use crate::hub::Hub;
use crate::peer::channels::Channels;
use crate::peer::terminal::HostRoute;

/// The most hosts that are considered for one launch.
const HOSTS_MAX: usize = 32;
/// How many hosts are asked at the same time, so that one unresponsive host does not delay the launch.
const CONCURRENT_REQUESTS: usize = 3;
/// How long to wait for a usable answer, from all hosts together.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Reads project files from hosts. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ProjectFiles {
    /// This node.
    pub(crate) node: NodeId,
    pub(crate) raft: Handle,
    /// The connections from hosts to this node.
    pub(crate) hub: Hub,
    /// The connections to other nodes. A host that is connected to another node is reached through that node.
    pub(crate) channels: Channels,
}

/// The project file and the warnings about it.
#[derive(Debug, Default)]
pub(crate) struct FetchedProjectFile {
    /// `None` if no host that has the directory has answered.
    pub(crate) file: Option<ProjectFile>,
    pub(crate) warnings: Vec<String>,
    /// A host has found that the directory has none.
    pub(crate) is_missing: bool,
}

/// Whether a launch begins with the files of the project's repository.
pub(crate) fn starts_from_repository(state: &State, project: &ProjectName, spec: &RunnerSpec) -> bool {
    state.project(project).is_some_and(|project| project.repository_for(spec).is_some())
}

/// Whether a launch uses the project's directory on the hosts, rather than its repository, an empty directory or files that
/// were uploaded or copied for the launch.
pub(crate) fn uses_project_dir_on_hosts(state: &State, project: &ProjectName, spec: &RunnerSpec) -> bool {
    let has_no_directory = |project: &ProjectRecord| {
        project.repository_for(spec).is_some() || (project.path.is_empty() && spec.workdir.is_empty())
    };
    if state.project(project).is_some_and(has_no_directory) {
        return false;
    }
    // A launch that resumes a coding-agent session uses the settings with which the session was created.
    let resumed =
        spec.session.as_ref().filter(|session| session.resumes).and_then(|session| state.session(session.id));
    let session = resumed.map_or(&spec.session, |row| &row.spec.session);
    // `origin` is set if the session's files come from a user's upload or from another session. `Workspace::Scratch` means that
    // the session starts in an empty directory.
    session.as_ref().is_none_or(|session| {
        session.origin.is_none() && session.repository.is_none() && session.workspace != Workspace::Scratch
    })
}

impl ProjectFiles {
    /// Reads the file from the first host that answers and has the directory. `person` is the user who asked for the launch.
    ///
    /// # Errors
    /// Fails if the host reports that the file cannot be used. The launch must not proceed then, as its limits are unknown.
    pub(crate) async fn read(
        &self,
        person: &Actor,
        project: &ProjectName,
        spec: &RunnerSpec,
    ) -> Result<FetchedProjectFile, Rejected> {
        let (hosts, path) = self.raft.read(|state| {
            (
                hosts_to_ask(state, project, spec),
                state.project(project).map(|row| row.path.clone()).unwrap_or_default(),
            )
        });
        let directory = if spec.workdir.is_empty() { &path } else { &spec.workdir };
        let requests = hosts.into_iter().map(|host| Box::pin(self.ask_host(host, person, directory)));
        let mut answers = futures::stream::iter(requests)
            .buffer_unordered(CONCURRENT_REQUESTS)
            .filter_map(std::future::ready);
        let Ok(answer) = tokio::time::timeout(TIMEOUT, answers.next()).await else {
            let warning = format!(
                "a host does not answer, so the last known version of {FILE_NAME} is used, if there is one"
            );
            return Ok(FetchedProjectFile { warnings: vec![warning], ..Default::default() });
        };
        let Some((host, reply)) = answer else { return Ok(FetchedProjectFile::default()) };
        if reply.error.is_empty() {
            let is_missing = reply.file.as_ref().is_some_and(|file| file.is_missing);
            let file = convert::project::project_file_from_proto(reply.file.unwrap_or_default());
            return Ok(FetchedProjectFile { file: Some(file), warnings: reply.warnings, is_missing });
        }
        let message = format!(
            "{}/{FILE_NAME} on host {host} cannot be used: {}",
            directory.trim_end_matches('/'),
            reply.error
        );
        Err(Rejected::bad_argument("spec.file", message, "correct that file; nothing was launched"))
    }

    /// Asks one host for the file. Returns the host's name and reply if the host has the directory.
    async fn ask_host(
        &self,
        host: HostId,
        person: &Actor,
        directory: &str,
    ) -> Option<(String, v1::ProjectFileReply)> {
        let (name, (route, _)) = self.raft.read(|state| {
            let host = state.host(host)?;
            Some((host.name.to_string(), HostRoute::for_host(host, self.node, &self.hub, &self.channels)?))
        })?;
        let stream =
            stream_header::Request::ProjectFile(v1::ProjectFileStream { directory: directory.into() });
        let (requests, replies) = route.open(host, person, stream).await.ok()?;
        requests.finish();
        let host_stream_reply::Reply::ProjectFile(reply) = replies.single_reply().await.ok()? else {
            return None;
        };
        reply.has_directory.then_some((name, reply))
    }
}

/// Returns the hosts to ask for the file. If the launch names a host, only that host is asked. Otherwise the hosts that already
/// run commands of the project come first, followed by the other hosts that accept new commands. Hosts of both kinds must have
/// the labels that the launch requires.
fn hosts_to_ask(state: &State, project: &ProjectName, spec: &RunnerSpec) -> Vec<HostId> {
    let can_answer = |host: &&HostRecord| host.state == HostState::Ready;
    if !spec.host.is_empty() {
        return query::resolve_host(state, &spec.host)
            .into_iter()
            .filter(can_answer)
            .map(|host| host.id)
            .collect();
    }
    let project_hosts =
        state.live_runners_of(project).take(HOSTS_MAX).filter_map(|runner| state.host(runner.host?));
    let has_labels =
        |host: &&HostRecord| spec.labels.iter().all(|(key, value)| host.labels.get(key) == Some(value));
    let mut seen = BTreeSet::new();
    let candidates = project_hosts.chain(state.placeable_hosts().map(|(host, _)| host)).filter(has_labels);
    candidates
        .filter(|host| seen.insert(host.id))
        .take(HOSTS_MAX)
        .filter(can_answer)
        .map(|host| host.id)
        .collect()
}
