//! `quotas` and `quotas set`.

use std::process::ExitCode;

use clap::{Args, Subcommand, ValueEnum};
use stratavore_proto::v1::SetQuotaRequest;
use uuid::Uuid;

use super::OK;
use crate::app::App;
use crate::client;
use crate::complete;
use crate::errors::Result;
use crate::read;
use crate::view;

#[derive(Debug, Clone, Args)]
pub(crate) struct QuotasArgs {
    #[command(subcommand)]
    pub(crate) command: Option<QuotasCommand>,
}

#[derive(Debug, Clone, Subcommand)]
pub(crate) enum QuotasCommand {
    /// Show every project's quota.
    List,
    /// Change a quota.
    Set {
        #[arg(add = complete::projects())]
        project: String,
        /// How many of its runners may live at once.
        #[arg(value_enum, ignore_case = true)]
        quota: Quota,
        #[arg(value_parser = clap::value_parser!(u32).range(1..))]
        value: u32,
        /// Idempotency key.
        #[arg(long, value_name = "UUID")]
        request_id: Option<Uuid>,
    },
}

/// What can be limited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Quota {
    MaxRunners,
}

/// Shows the quotas, or changes one.
///
/// # Errors
/// The cluster's refusal.
pub(crate) async fn run(app: &App, args: QuotasArgs) -> Result<ExitCode> {
    let (project, value, request_id) = match args.command {
        None | Some(QuotasCommand::List) => {
            view::project::print_quotas(app.output(), &read::projects(app, "", false).await?)?;
            return OK;
        }
        Some(QuotasCommand::Set { project, quota: Quota::MaxRunners, value, request_id }) => {
            (project, value, request_id)
        }
    };
    let doing = format!("set the quota of {project}");
    let answer = app
        .client()?
        .mutate(&doing, request_id, async |channel, request_id| {
            let request = SetQuotaRequest { request_id, project: project.clone(), max_runners: value };
            client::projects(channel).set_quota(request).await
        })
        .await?;
    view::project::print_quotas(app.output(), &answer.project.into_iter().collect::<Vec<_>>())?;
    OK
}
