//! The options of `stratavore launch` that restrict on which hosts a runner can be placed, and the commands that set countable
//! resources. A countable resource, such as GPUs or licences, belongs to one host or to the whole cluster, and runners reserve
//! units of it.

use std::process::ExitCode;

use clap::Args;
use stratavore_proto::v1::{Constraints, SetResourcesRequest, SetResourcesResponse};
use uuid::Uuid;

use crate::app::App;
use crate::args::Output;
use crate::command_line::help::heading;
use crate::errors::{OK, Result};
use crate::{client, cluster_reads, view};

#[derive(Debug, Clone, Default, Args)]
pub(crate) struct ConstraintArgs {
    /// Reserve a countable resource of the host or of the cluster, like gpu=2. A name without a number reserves one unit.
    #[arg(long = "resource", value_name = "NAME[=N]", value_parser = parse_amount_or_one)]
    #[arg(help_heading = heading::PLACEMENT)]
    resources: Vec<(String, u64)>,
    /// Run only on hosts that meet this condition: LABEL, LABEL=VALUE, host:NAME, group:NAME (a runner of that group is on the
    /// host), feature:WORD (an ability detected on the host), program:NAME (the program is installed), 'program:claude>=2.1'.
    #[arg(long, value_name = "CONDITION", help_heading = heading::PLACEMENT)]
    require: Vec<String>,
    /// Never run on hosts that meet this condition.
    #[arg(long, value_name = "CONDITION", help_heading = heading::PLACEMENT)]
    forbid: Vec<String>,
    /// Prefer hosts that meet this condition.
    #[arg(long, value_name = "CONDITION", help_heading = heading::PLACEMENT)]
    prefer: Vec<String>,
    /// Avoid hosts that meet this condition, if possible.
    #[arg(long, value_name = "CONDITION", help_heading = heading::PLACEMENT)]
    avoid: Vec<String>,
    /// Put the runner in this group, which --spread and group:NAME conditions refer to. Each project has its own groups.
    #[arg(long, value_name = "NAME", help_heading = heading::PLACEMENT)]
    group: Option<String>,
    /// Spread the group's runners evenly over the values of this host label. Use `host` to spread them over the individual hosts.
    #[arg(long, value_name = "LABEL", help_heading = heading::PLACEMENT)]
    spread: Option<String>,
    /// Also allow hosts with this taint (a tag that keeps other launches away).
    #[arg(long = "tolerate", value_name = "TAINT", help_heading = heading::PLACEMENT)]
    tolerations: Vec<String>,
}

impl ConstraintArgs {
    /// Returns `None` if none of these options was given.
    pub(super) fn to_proto(&self) -> Option<Constraints> {
        let Self { resources, require, forbid, prefer, avoid, group, spread, tolerations } = self.clone();
        let (group, spread, resources) =
            (group.unwrap_or_default(), spread.unwrap_or_default(), resources.into_iter().collect());
        let constraints =
            Constraints { group, spread, resources, tolerations, require, forbid, prefer, avoid };
        (constraints != Constraints::default()).then_some(constraints)
    }
}

/// Parses `NAME=N`.
pub(super) fn parse_amount(text: &str) -> std::result::Result<(String, u64), String> {
    let name_and_amount = text
        .split_once('=')
        .and_then(|(name, amount)| Some((name.trim().to_owned(), amount.trim().parse().ok()?)));
    name_and_amount.ok_or_else(|| "write it as NAME=N with a whole number, such as gpu=2".to_owned())
}

/// Parses `NAME=N`, or a bare `NAME`, which means one unit.
fn parse_amount_or_one(text: &str) -> std::result::Result<(String, u64), String> {
    if text.contains('=') { parse_amount(text) } else { Ok((text.to_owned(), 1)) }
}

/// Sets the amounts of countable resources of `host`, or of the cluster if `host` is `None`.
pub(super) async fn set_resources(
    app: &App,
    host: Option<&str>,
    request_id: Option<Uuid>,
    amounts: Vec<(String, u64)>,
) -> Result<SetResourcesResponse> {
    // Reject an empty host name, because the node would take it to mean the whole cluster. `next` suggests a command to run.
    if host == Some("") {
        return Err(crate::errors::Failure::usage("the host's name is empty").advise("stratavore hosts"));
    }
    let request = SetResourcesRequest {
        // `mutate` supplies the request id when it makes the call.
        request_id: String::new(),
        host: host.unwrap_or_default().to_owned(),
        amounts: amounts.into_iter().collect(),
    };
    let call = async |channel, request_id| {
        client::hosts(channel).set_resources(SetResourcesRequest { request_id, ..request.clone() }).await
    };
    app.client()?
        .mutate(&format!("set the resources of {}", host.unwrap_or("the cluster")), request_id, call)
        .await
}

/// Runs `cluster resources`: sets the given amounts, if any, and prints the resources that belong to the whole cluster.
pub(super) async fn run_cluster_resources(
    app: &App,
    request_id: Option<Uuid>,
    amounts: Vec<(String, u64)>,
) -> Result<ExitCode> {
    let (include_removed_hosts, allow_stale_read) = (false, false);
    // In both responses, `shared` holds the resources that belong to the whole cluster.
    let resources = match amounts.is_empty() {
        true => cluster_reads::fetch_hosts(app, include_removed_hosts, allow_stale_read).await?.shared,
        false => set_resources(app, None, request_id, amounts).await?.shared,
    };
    view::host::print_shared_resources(app.output(), &resources)?;
    if resources.is_empty() && app.output() == Output::Table {
        view::print_message(
            "there are no cluster-wide resources; to add one, run `stratavore cluster resources NAME=N`",
        );
    }
    OK
}
