//! The options of `launch` that choose hosts, and the countable resources that they draw on.

use std::process::ExitCode;

use clap::Args;
use stratavore_proto::v1::{Constraints, SetResourcesRequest, SetResourcesResponse};
use uuid::Uuid;

use super::OK;
use crate::app::App;
use crate::args::Output;
use crate::errors::Result;
use crate::{client, read, view};

#[derive(Debug, Clone, Args)]
pub(crate) struct ConstraintArgs {
    /// Reserve a countable resource of its host or of the cluster: gpu=2, licence.
    #[arg(long = "resource", value_name = "NAME[=N]", value_parser = one_or_amount)]
    resources: Vec<(String, u64)>,
    /// Only on hosts where this holds: LABEL, LABEL=VALUE, host:NAME, group:NAME (one of its runners is there), feature:WORD,
    /// program:NAME, 'program:claude>=2.1'.
    #[arg(long, value_name = "CONDITION")]
    require: Vec<String>,
    /// Never on hosts where this holds.
    #[arg(long, value_name = "CONDITION")]
    forbid: Vec<String>,
    /// Prefer hosts where this holds.
    #[arg(long, value_name = "CONDITION")]
    prefer: Vec<String>,
    /// Avoid hosts where this holds, if possible.
    #[arg(long, value_name = "CONDITION")]
    avoid: Vec<String>,
    /// Its group within the project, for conditions and --spread.
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// Spread its group evenly over the values of this label, or with `host` over the hosts.
    #[arg(long, value_name = "LABEL")]
    spread: Option<String>,
    /// Also on hosts with this taint.
    #[arg(long = "tolerate", value_name = "TAINT")]
    tolerations: Vec<String>,
}

impl ConstraintArgs {
    /// None if none was typed: clusters of the first release take only such launches.
    pub(super) fn to_proto(&self) -> Option<Constraints> {
        let Self { resources, require, forbid, prefer, avoid, group, spread, tolerations } = self.clone();
        let (group, spread, resources) =
            (group.unwrap_or_default(), spread.unwrap_or_default(), resources.into_iter().collect());
        let constraints =
            Constraints { group, spread, resources, tolerations, require, forbid, prefer, avoid };
        (constraints != Constraints::default()).then_some(constraints)
    }
}

pub(super) fn amount(text: &str) -> std::result::Result<(String, u64), String> {
    let pair = text
        .split_once('=')
        .and_then(|(name, amount)| Some((name.trim().to_owned(), amount.trim().parse().ok()?)));
    pair.ok_or_else(|| "write it as NAME=N with a whole number, such as gpu=2".to_owned())
}

fn one_or_amount(text: &str) -> std::result::Result<(String, u64), String> {
    if text.contains('=') { amount(text) } else { Ok((text.to_owned(), 1)) }
}

/// Of a host, or of the cluster.
pub(super) async fn set_resources(
    app: &App,
    host: Option<&str>,
    request_id: Option<Uuid>,
    amounts: Vec<(String, u64)>,
) -> Result<SetResourcesResponse> {
    // In the request, an empty name means the cluster.
    if host == Some("") {
        return Err(crate::errors::Failure::usage("the host's name is empty").next("stratavore hosts"));
    }
    let wanted = SetResourcesRequest {
        request_id: String::new(),
        host: host.unwrap_or_default().to_owned(),
        amounts: amounts.into_iter().collect(),
    };
    let call = async |channel, request_id| {
        client::hosts(channel).set_resources(SetResourcesRequest { request_id, ..wanted.clone() }).await
    };
    app.client()?
        .mutate(&format!("set the resources of {}", host.unwrap_or("the cluster")), request_id, call)
        .await
}

/// `cluster resources`.
pub(super) async fn shared(
    app: &App,
    request_id: Option<Uuid>,
    amounts: Vec<(String, u64)>,
) -> Result<ExitCode> {
    let shared = match amounts.is_empty() {
        true => read::hosts(app, false, false).await?.shared,
        false => set_resources(app, None, request_id, amounts).await?.shared,
    };
    view::host::print_shared(app.output(), &shared)?;
    if shared.is_empty() && app.output() == Output::Table {
        view::tell("the cluster shares no resources; next: stratavore cluster resources NAME=N");
    }
    OK
}
