//! Asks hosts for the `.stratavore.yaml` of a launch before the launch is proposed, so that apply knows its limits and the person sees
//! its warnings.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt;
use stratavore_model::session::Workspace;
use stratavore_model::{Actor, HostId, HostRecord, HostState, NodeId, ProjectFile, ProjectName};
use stratavore_model::{Rejected, RunnerSpec, State, query};
use stratavore_proto::v1::{self, host_stream_reply, stream_header};
use stratavore_raft::Handle;
use stratavore_settings::project::NAME;

use crate::convert;
use crate::link::hub::Hub;
use crate::peer::channels::Channels;
use crate::peer::terminal::HostRoute;

/// The feature of hosts whose agent answers this request.
const FEATURE: &str = "project-file";
const HOSTS_MAX: usize = 32;
/// So that one unresponsive host delays no launch.
const ASKED_AT_ONCE: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(2);

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct ProjectFiles {
    pub(crate) node: NodeId,
    pub(crate) raft: Handle,
    pub(crate) hub: Hub,
    pub(crate) channels: Channels,
}

/// The hosts' replies.
#[derive(Debug, Default)]
pub(crate) struct HostReplies {
    /// None: no host that has the directory has answered.
    pub(crate) file: Option<ProjectFile>,
    pub(crate) warnings: Vec<String>,
}

/// Whether a launch works on the project's directory on the hosts, and not on a tree that comes with it.
pub(crate) fn is_on_hosts(state: &State, spec: &RunnerSpec) -> bool {
    let resumed = spec.session.as_ref().filter(|it| it.resumes).and_then(|it| state.session(it.id));
    let session = resumed.map_or(&spec.session, |row| &row.spec.session);
    session.as_ref().is_none_or(|it| it.origin.is_none() && it.workspace != Workspace::Scratch)
}

impl ProjectFiles {
    /// From the first host to answer that has the directory.
    ///
    /// # Errors
    /// The file cannot be used, so its limits are not known.
    pub(crate) async fn read(
        &self,
        person: &Actor,
        project: &ProjectName,
        spec: &RunnerSpec,
    ) -> Result<HostReplies, Rejected> {
        let (hosts, path) = self.raft.read(|state| {
            (
                hosts(state, project, spec),
                state.project(project).map(|it| it.path.clone()).unwrap_or_default(),
            )
        });
        let directory = if spec.workdir.is_empty() { &path } else { &spec.workdir };
        let asked = hosts.into_iter().map(|host| Box::pin(self.ask(host, person, directory)));
        let mut answers =
            futures::stream::iter(asked).buffer_unordered(ASKED_AT_ONCE).filter_map(std::future::ready);
        let Ok(answer) = tokio::time::timeout(TIMEOUT, answers.next()).await else {
            let warning =
                format!("a host does not answer, so {NAME}, if there is one, is used as it was last read");
            return Ok(HostReplies { file: None, warnings: vec![warning] });
        };
        let Some((host, reply)) = answer else { return Ok(HostReplies::default()) };
        if reply.error.is_empty() {
            let file = convert::project::file_of(reply.file.unwrap_or_default());
            return Ok(HostReplies { file: Some(file), warnings: reply.warnings });
        }
        let message = format!(
            "{}/{NAME} on host {host} cannot be used: {}",
            directory.trim_end_matches('/'),
            reply.error
        );
        Err(Rejected::bad_argument("spec.file", message, "correct that file; nothing was launched"))
    }

    /// With the host's name, if it has the directory.
    async fn ask(
        &self,
        host: HostId,
        person: &Actor,
        directory: &str,
    ) -> Option<(String, v1::ProjectFileReply)> {
        let (name, (way, _)) = self.raft.read(|state| {
            let host = state.host(host)?;
            Some((host.name.to_string(), HostRoute::to(host, self.node, &self.hub, &self.channels)?))
        })?;
        let stream =
            stream_header::Request::ProjectFile(v1::ProjectFileStream { directory: directory.into() });
        let (up, down) = way.open(host, person, stream).await.ok()?;
        up.finish();
        let host_stream_reply::Reply::ProjectFile(reply) = down.one().await.ok()? else { return None };
        reply.has_directory.then_some((name, reply))
    }
}

/// The host that the launch names; else those on which the project runs, then others that have its labels.
fn hosts(state: &State, project: &ProjectName, spec: &RunnerSpec) -> Vec<HostId> {
    let answers =
        |host: &&HostRecord| host.state == HostState::Ready && host.features.iter().any(|it| it == FEATURE);
    if !spec.host.is_empty() {
        return query::resolve_host(state, &spec.host)
            .into_iter()
            .filter(answers)
            .map(|host| host.id)
            .collect();
    }
    let working = state.runners_of(project).take(HOSTS_MAX).filter_map(|runner| state.host(runner.host?));
    let has_labels =
        |host: &&HostRecord| spec.labels.iter().all(|(key, value)| host.labels.get(key) == Some(value));
    let mut seen = BTreeSet::new();
    let all = working.chain(state.placeable().map(|(host, _)| host)).filter(has_labels);
    all.filter(|host| seen.insert(host.id)).take(HOSTS_MAX).filter(answers).map(|host| host.id).collect()
}
