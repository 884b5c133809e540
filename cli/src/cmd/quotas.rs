//! The `quotas` command, which shows and sets quotas.

use std::process::ExitCode;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use stratavore_proto::v1::{ListProjectsRequest, ResetBudgetRequest, SetBudgetRequest, SetQuotaRequest};
use stratavore_settings::quotas::Quota;
use uuid::Uuid;

use crate::app::App;
use crate::client;
use crate::complete;
use crate::errors::{Failure, OK, Result};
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
    /// Show the global quotas and each project's quotas, with their current usage.
    #[command(alias = "show")]
    #[command(after_help = "Example:\n  stratavore quotas list")]
    List,
    /// Change a quota. Lowering a quota does not stop any runner.
    #[command(after_help = "Examples:\n  stratavore quotas set web max-runners 10\n  \
        stratavore quotas set web max-memory 16G\n  stratavore quotas set --global max-tokens-per-day 50M")]
    Set(SetArgs),
}

#[derive(Debug, Clone, Args)]
pub(crate) struct SetArgs {
    /// A project, or --global to limit all projects together.
    #[arg(allow_hyphen_values = true, add = complete::projects())]
    project: String,
    /// The quota to change.
    #[arg(ignore_case = true, value_parser = quota_parser())]
    quota: Quota,
    /// The limit: a number of runners, cores (4, 0.5), memory (16G; a bare number is MiB) or model tokens (2.5M). `none` removes
    /// any limit but a project's max-runners.
    #[arg(allow_negative_numbers = true)]
    value: String,
    /// Idempotency key: a request that is repeated with the same id takes effect only once.
    #[arg(long, value_name = "UUID")]
    request_id: Option<Uuid>,
}

/// Parses a quota's name, with or without its `max-` prefix.
fn quota_parser() -> impl TypedValueParser<Value = Quota> {
    let short_name = |quota: Quota| quota.name().trim_start_matches("max-");
    // clap accepts only the listed names, so `find` always succeeds and the fallback is never used.
    PossibleValuesParser::new(
        Quota::ALL.map(|quota| PossibleValue::new(quota.name()).alias(short_name(quota))),
    )
    .map(move |input| {
        Quota::ALL
            .into_iter()
            .find(|quota| input.to_lowercase().ends_with(short_name(*quota)))
            .unwrap_or(Quota::Runners)
    })
}

/// Shows the quotas, or changes one.
pub(crate) async fn run(app: &App, args: QuotasArgs) -> Result<ExitCode> {
    let changed_project = match args.command {
        None | Some(QuotasCommand::List) => None,
        Some(QuotasCommand::Set(args)) => {
            Box::pin(set(app, &args)).await?;
            Some(args.project)
        }
    };
    // After a change, only the quotas of the changed project, or only the global quotas, are shown. An empty `name` requests all
    // projects.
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
    let invalid = |reason: String| {
        Failure::usage(format!("{} cannot be {value:?}", quota.name()))
            .cause(reason)
            .advise("stratavore quotas set --help")
    };
    let is_project_runner_quota = *quota == Quota::Runners && project.is_some();
    // `none` is parsed as 0, which means no limit. A project's runner quota cannot be removed.
    let amount = match quota.parse_amount(value) {
        Ok(0) | Err(_) if is_project_runner_quota => Err("a project's quota is at least 1 runner".into()),
        amount => amount,
    };
    let amount = amount.map_err(invalid)?;
    let operation =
        project.map_or_else(|| "set the global quota".into(), |name| format!("set the quota of {name}"));
    if *quota == Quota::TokensPerDay {
        let scope = project.map_or_else(|| "global".into(), |name| format!("project:{name}"));
        return Box::pin(set_daily_token_quota(app, &operation, *request_id, scope, amount)).await;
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

/// Sets the daily token quota. The cluster stores this quota as a budget. An amount of 0 removes the budget.
async fn set_daily_token_quota(
    app: &App,
    operation: &str,
    request_id: Option<Uuid>,
    scope: String,
    amount: u64,
) -> Result<()> {
    let call = async |channel, request_id| {
        let (scope, period, unit) = (scope.clone(), "daily".into(), "tokens".into());
        let mut service = client::budgets(channel);
        if amount == 0 {
            service.reset_budget(ResetBudgetRequest { request_id, scope, period, unit, remove: true }).await
        } else {
            service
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
    let budgets = match app.client()?.mutate(operation, request_id, call).await {
        // There was no budget to remove.
        Err(failure) if failure.reason() == "budget_not_found" => return Ok(()),
        answer => answer?.budgets,
    };
    // A budget's action says what happens at the limit: `warn` only gives a warning, and `park` makes coding agents wait.
    if budgets
        .iter()
        .any(|budget| budget.period == "daily" && budget.unit == "tokens" && budget.action == "warn")
    {
        view::print_message(&format!(
            "this budget only warns; to enforce it, run `stratavore budget set --scope {scope} daily {amount} --action park`"
        ));
    }
    Ok(())
}
