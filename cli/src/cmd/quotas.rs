//! The `quotas` command, which shows and sets the limits on what a project, or the whole cluster, may use.

use std::process::ExitCode;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use stratavore_proto::v1::{ListProjectsRequest, ResetBudgetRequest, SetBudgetRequest, SetQuotaRequest};
use stratavore_settings::quotas::Quota;
use uuid::Uuid;

use super::OK;
use crate::app::App;
use crate::client;
use crate::complete;
use crate::errors::{Failure, Result};
use crate::view;

/// The word that is typed in place of a project to mean the whole cluster. It has dashes because `global` is a valid project
/// name.
const GLOBAL: &str = "--global";

#[derive(Debug, Clone, Args)]
pub(crate) struct QuotasArgs {
    #[command(subcommand)]
    pub(crate) command: Option<QuotasCommand>,
}

#[derive(Debug, Clone, Subcommand)]
pub(crate) enum QuotasCommand {
    /// Show the global quotas and every project's, and what is used of them.
    #[command(alias = "show")]
    #[command(after_help = "Example:\n  stratavore quotas list")]
    List,
    /// Change a quota. Lowering one ends no runner.
    #[command(after_help = "Examples:\n  stratavore quotas set web max-runners 10\n  \
        stratavore quotas set web max-memory 16G\n  stratavore quotas set --global max-tokens-per-day 50M")]
    Set(SetArgs),
}

#[derive(Debug, Clone, Args)]
pub(crate) struct SetArgs {
    /// A project, or --global for all of them together.
    #[arg(allow_hyphen_values = true, add = complete::projects())]
    project: String,
    /// What is limited.
    #[arg(ignore_case = true, value_parser = quota_parser())]
    quota: Quota,
    /// A number of runners, cores (4, 0.5), memory (16G; a bare number is MiB) or tokens (2.5M); or `none`.
    #[arg(allow_negative_numbers = true)]
    value: String,
    /// Idempotency key.
    #[arg(long, value_name = "UUID")]
    request_id: Option<Uuid>,
}

/// Parses a quota's name, with or without its `max-` prefix.
fn quota_parser() -> impl TypedValueParser<Value = Quota> {
    let short = |quota: Quota| quota.name().trim_start_matches("max-");
    PossibleValuesParser::new(Quota::ALL.map(|it| PossibleValue::new(it.name()).alias(short(it)))).map(
        move |typed| {
            Quota::ALL
                .into_iter()
                .find(|quota| typed.to_lowercase().ends_with(short(*quota)))
                .unwrap_or(Quota::Runners)
        },
    )
}

/// Shows the quotas, or changes one.
///
/// # Errors
/// Fails when the cluster refuses the request or cannot be reached.
pub(crate) async fn run(app: &App, args: QuotasArgs) -> Result<ExitCode> {
    let changed_project = match args.command {
        None | Some(QuotasCommand::List) => None,
        Some(QuotasCommand::Set(args)) => {
            Box::pin(set(app, &args)).await?;
            Some(args.project)
        }
    };
    // After a change, only the changed quotas are shown. An empty name lists all projects.
    let name = changed_project.clone().filter(|name| name != GLOBAL).unwrap_or_default();
    let call = async |channel| {
        client::projects(channel).list_projects(ListProjectsRequest { read: None, name: name.clone() }).await
    };
    let mut answer = app.client()?.read("list the quotas", call).await?;
    if changed_project.as_deref() == Some(GLOBAL) {
        answer.projects.clear();
    }
    view::quota::print(app.output(), &answer)?;
    OK
}

async fn set(app: &App, args: &SetArgs) -> Result<()> {
    let SetArgs { quota, value, request_id, .. } = args;
    let project = Some(args.project.as_str()).filter(|name| *name != GLOBAL);
    let invalid = |why: String| {
        Failure::usage(format!("{} cannot be {value:?}", quota.name()))
            .cause(why)
            .next("stratavore quotas set --help")
    };
    let is_project_runner_quota = *quota == Quota::Runners && project.is_some();
    let amount = match quota.amount(value) {
        Ok(0) | Err(_) if is_project_runner_quota => Err("a project's quota is at least 1 runner".into()),
        amount => amount,
    };
    let amount = amount.map_err(invalid)?;
    let operation =
        project.map_or_else(|| "set the global quota".into(), |name| format!("set the quota of {name}"));
    if *quota == Quota::TokensPerDay {
        let scope = project.map_or_else(|| "global".into(), |name| format!("project:{name}"));
        return Box::pin(set_tokens(app, &operation, *request_id, scope, amount)).await;
    }
    let mut request = SetQuotaRequest { project: project.unwrap_or_default().into(), ..Default::default() };
    // A project's runner quota has its own field in the request. All other quotas are given by name.
    if is_project_runner_quota {
        request.max_runners = amount.try_into().unwrap_or(u32::MAX);
    } else {
        (request.quota, request.amount) = (quota.name().into(), amount);
    }
    let call = async |channel, request_id| {
        client::projects(channel).set_quota(SetQuotaRequest { request_id, ..request.clone() }).await
    };
    app.client()?.mutate(&operation, *request_id, call).await.map(drop)
}

/// Sets the daily token quota, which the cluster stores as a budget. An amount of 0 removes it.
async fn set_tokens(app: &App, operation: &str, id: Option<Uuid>, scope: String, amount: u64) -> Result<()> {
    let call = async |channel, request_id| {
        let (scope, period, unit) = (scope.clone(), "daily".into(), "tokens".into());
        let mut budgets = client::budgets(channel);
        if amount == 0 {
            budgets.reset_budget(ResetBudgetRequest { request_id, scope, period, unit, remove: true }).await
        } else {
            budgets
                .set_budget(SetBudgetRequest {
                    request_id,
                    scope,
                    period,
                    unit,
                    amount,
                    ..Default::default()
                })
                .await
        }
    };
    let budgets = match app.client()?.mutate(operation, id, call).await {
        Err(failure) if failure.reason() == "budget_not_found" => return Ok(()),
        answer => answer?.budgets,
    };
    if budgets.iter().any(|it| it.period == "daily" && it.unit == "tokens" && it.action == "warn") {
        view::print_message(&format!(
            "this budget only warns; to enforce it: stratavore budget set --scope {scope} daily {amount} --action park"
        ));
    }
    Ok(())
}
