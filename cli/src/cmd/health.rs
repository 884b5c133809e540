//! The `health` and `test` commands, which ask a node whether its API, its Postgres database and its RabbitMQ broker work.

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, ValueEnum};
use stratavore_proto::v1::{CheckHealthRequest, ComponentHealth, Health};

use crate::app::App;
use crate::client;
use crate::errors::{Exit, Failure, Result};
use crate::view;

/// How long to wait for the node's answer. This must be generous, because the node checks Postgres and RabbitMQ one after the
/// other, and waits up to ten seconds for each.
const TIMEOUT: Duration = Duration::from_secs(40);

/// A component whose health can be checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Component {
    Api,
    Database,
    Messaging,
}

impl Component {
    /// The component's name in the API.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Api => "api",
            Self::Database => "database",
            Self::Messaging => "messaging",
        }
    }
}

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct HealthArgs {
    /// Check only this component.
    #[arg(value_enum)]
    pub(crate) component: Option<Component>,
    /// Show details.
    #[arg(long, short)]
    pub(crate) verbose: bool,
}

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct TestArgs {
    /// The connection to test.
    #[arg(value_enum)]
    pub(crate) component: Component,
    /// Also fail when the component is not configured.
    #[arg(long)]
    pub(crate) required: bool,
}

/// Runs the `health` command, which prints the health of the components. The exit code is 1 if one of them does not work.
pub(crate) async fn run(app: &App, args: HealthArgs) -> Result<ExitCode> {
    let reports = check_health(app, args.component).await?;
    view::health::print(app.output(), &reports, args.verbose)?;
    let is_any_bad = reports.iter().any(|report| report.health() == Health::Bad);
    Ok(if is_any_bad { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// Runs the `test` command, which prints the health of one component.
///
/// # Errors
/// Fails when the component does not work, or when it is required but not configured. The error gives the reason and a remedy.
pub(crate) async fn run_test(app: &App, args: TestArgs) -> Result<ExitCode> {
    let reports = check_health(app, Some(args.component)).await?;
    let verbose = false;
    view::health::print(app.output(), &reports, verbose)?;
    if let Some(report) = reports.iter().find(|report| report.health() == Health::Off) {
        let problem = format!("{} is not configured", report.name);
        if args.required {
            let section = if args.component == Component::Database { "postgresql" } else { "rabbitmq" };
            return Err(Failure::new(Exit::Generic, problem)
                .cause(report.message.clone())
                .advise(format!("set {}.{section}.host on every node", report.name)));
        }
        view::print_message(&format!("{problem}, so nothing was tested; --required makes that an error"));
    }
    match reports.iter().find(|report| report.health() == Health::Bad) {
        None => Ok(ExitCode::SUCCESS),
        Some(report) => Err(Failure::new(Exit::Generic, format!("{} does not work", report.name))
            .cause(report.message.clone())
            .advise(report.next.clone())),
    }
}

/// Asks a node for the health of one component, or of all components if `component` is `None`.
async fn check_health(app: &App, component: Option<Component>) -> Result<Vec<ComponentHealth>> {
    let components: Vec<String> = component.iter().map(|component| component.name().to_owned()).collect();
    let answer = app
        .client()?
        .read_within(TIMEOUT, "ask for health", async |channel| {
            let request = CheckHealthRequest { components: components.clone() };
            // The health check is part of the gRPC service for the event history.
            client::history(channel).check_health(request).await
        })
        .await?;
    Ok(answer.components)
}
