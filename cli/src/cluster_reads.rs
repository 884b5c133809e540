//! Read requests to the cluster that are used in several places: by CLI commands, by shell completion, and by the code that runs
//! a local cluster.
//!
//! If a function's `stale` argument is true, the node answers from its own copy of the state without asking the leader. That also
//! works without a quorum. The string passed to `Client::read` or `Client::mutate`, such as "list the projects", names the
//! operation in error messages.

use std::time::Duration;

use stratavore_proto::v1::{
    Epoch, GetStatusRequest, GetStatusResponse, ListHostsRequest, ListHostsResponse, ListProjectsRequest,
    ListRunnersRequest, ListRunnersResponse, Project, ReadInfo, ReadOptions, Runner, RunnerFilter,
};

use crate::app::App;
use crate::client::{self, Client};
use crate::errors::Result;

/// Returns the project called `name`, or all projects if `name` is empty.
pub(crate) async fn fetch_projects(app: &App, name: &str, stale: bool) -> Result<Vec<Project>> {
    let answer = app
        .client()?
        .read("list the projects", async |channel| {
            let request = ListProjectsRequest { read: Some(ReadOptions { stale }), name: name.to_owned() };
            client::projects(channel).list_projects(request).await
        })
        .await?;
    Ok(answer.projects)
}

/// Fetches the project in which a command is about to be launched. The request changes nothing, but it is sent with
/// `Client::mutate` to get the same retries and timeout as the launch request.
pub(crate) async fn fetch_project_for_launch(app: &App, name: &str) -> Result<Option<Project>> {
    let call = async |channel, _| {
        client::projects(channel)
            .list_projects(ListProjectsRequest { read: None, name: name.to_owned() })
            .await
    };
    let request_id = None;
    Ok(app.client()?.mutate(&format!("launch in {name}"), request_id, call).await?.projects.pop())
}

/// The profiles that a launch in `project` can name, or with an empty one all that the person can see.
pub(crate) async fn fetch_profiles(app: &App, project: &str) -> Result<Vec<stratavore_proto::v1::Profile>> {
    let request = stratavore_proto::v1::ListProfilesRequest { project: project.into() };
    let call = async |channel| client::profiles(channel).list_profiles(request.clone()).await;
    Ok(app.client()?.read("list the profiles", call).await?.profiles)
}

/// Fetches all pages of the runners that match a filter. Also returns the Raft index at which the last page was read.
pub(crate) async fn fetch_runners(
    app: &App,
    filter: &RunnerFilter,
    stale: bool,
) -> Result<(Vec<Runner>, u64)> {
    let mut runners = Vec::new();
    let mut page_token = String::new();
    loop {
        let answer = fetch_runners_page(app, filter, stale, &page_token).await?;
        runners.extend(answer.runners);
        if answer.next_page_token.is_empty() {
            return Ok((runners, answer.info.unwrap_or_default().applied_index));
        }
        page_token = answer.next_page_token;
    }
}

/// Fetches one page of runners. An empty `page_token` selects the first page.
pub(crate) async fn fetch_runners_page(
    app: &App,
    filter: &RunnerFilter,
    stale: bool,
    page_token: &str,
) -> Result<ListRunnersResponse> {
    app.client()?
        .read("list the runners", async |channel| {
            let request = ListRunnersRequest {
                filter: Some(filter.clone()),
                read: Some(ReadOptions { stale }),
                // 0 selects the node's default size.
                page_size: 0,
                page_token: page_token.to_owned(),
            };
            client::runners(channel).list_runners(request).await
        })
        .await
}

/// Returns the hosts.
pub(crate) async fn fetch_hosts(app: &App, include_removed: bool, stale: bool) -> Result<ListHostsResponse> {
    app.client()?
        .read("list the hosts", async |channel| {
            let request = ListHostsRequest { read: Some(ReadOptions { stale }), include_removed };
            client::hosts(channel).list_hosts(request).await
        })
        .await
}

/// Returns the cluster's status through the given client.
///
/// # Errors
/// Fails when the cluster refuses the request, or does not answer within `timeout`.
pub(crate) async fn fetch_status(
    client: &Client,
    stale: bool,
    timeout: Duration,
) -> Result<GetStatusResponse> {
    client
        .read_within(timeout, "read the status", async |channel| {
            client::cluster(channel)
                .get_status(GetStatusRequest { read: Some(ReadOptions { stale }), local: false })
                .await
        })
        .await
}

/// Returns how far the node had applied the Raft log when it answered a read. [`Epoch`] is the protocol's type for a position.
/// It holds a log index and the cluster's incarnation.
///
/// For example, new runners might be placed on a host while the user confirms `stratavore hosts declare-dead`. So that command
/// sends the position that it has read. The cluster refuses the request if runners were placed on the host after that position.
pub(crate) fn observed_position(info: Option<ReadInfo>) -> Option<Epoch> {
    info.map(|info| Epoch { incarnation: info.incarnation, index: info.applied_index })
}

pub(crate) async fn fetch_pools(app: &App) -> Result<Vec<stratavore_proto::v1::Pool>> {
    let call =
        async |channel| client::pools(channel).list_pools(stratavore_proto::v1::ListPoolsRequest {}).await;
    Ok(app.client()?.read("list the pools", call).await?.pools)
}

pub(crate) async fn fetch_last_output(app: &App, runner: &str, lines: u64) -> Result<String> {
    let call = async |channel| {
        let request = stratavore_proto::v1::ReadLogsRequest {
            runner: runner.to_owned(),
            tail_lines: Some(lines),
            ..Default::default()
        };
        let mut chunks = client::terminal(channel).read_logs(request).await?.into_inner();
        let mut output = Vec::new();
        while let Some(chunk) = chunks.message().await? {
            output.extend(chunk.data);
        }
        Ok(tonic::Response::new(String::from_utf8_lossy(&output).into_owned()))
    };
    app.client()?.read("read the session's output", call).await
}
