//! The options of `launch` that concern several sessions, and the request that launches several tasks at once.

use clap::Args;
use stratavore_adapter::AgentChoice;
use stratavore_proto::v1::{
    AttemptChoices, LaunchChoices, LaunchRunnersRequest, LaunchRunnersResponse, LaunchTasksRequest,
};
use uuid::Uuid;

use super::uploads::Uploads;
use super::{LaunchArgs, build_request_with, tuning};
use crate::app::App;
use crate::command_line::help::heading;
use crate::errors::Result;
use crate::{client, complete};

#[derive(Debug, Clone, Default, Args)]
pub(crate) struct WorkflowArgs {
    /// Start when these sessions have succeeded, from their merged files, and with their last answers.
    #[arg(long, value_name = "SESSION", value_delimiter = ',', add = complete::sessions(), help_heading = heading::QUEUE)]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) after: Vec<String>,
    /// Make several attempts at the task: their number, or AGENT[:MODEL] for each, like claude:opus,claude:sonnet,codex.
    #[arg(long, value_name = "N|LIST", value_delimiter = ',', value_parser = parse_attempts, help_heading = heading::QUEUE)]
    pub(crate) attempts: Vec<Attempts>,
    /// Which attempt counts. `best` (the default): the smallest change that passes. `first`: the first that passes, which stops
    /// the others. `manual`: the one that you name in `stratavore sessions choose`.
    #[arg(long, value_name = "RULE", value_parser = ["best", "first", "manual"], ignore_case = true, help_heading = heading::QUEUE)]
    choose: Option<String>,
}

#[derive(Debug, Clone)]
pub(crate) struct Attempts(pub(crate) Vec<AttemptChoices>);

pub(crate) fn parse_attempts(text: &str) -> std::result::Result<Attempts, String> {
    if let Ok(count) = text.trim().parse::<u64>() {
        let count = Some(count)
            .filter(|count| (2..=20).contains(count))
            .ok_or("there can be from 2 to 20 attempts")?;
        return Ok(Attempts((0..count).map(|_| AttemptChoices::default()).collect()));
    }
    let (agent, model) = text.split_once(':').unwrap_or((text, ""));
    let (agent, model) = (agent.trim().to_lowercase(), model.trim().to_owned());
    if AgentChoice::parse(&agent).is_none() && (!agent.is_empty() || model.is_empty()) {
        return Err(
            "write a number, or a coding agent with or without a model, like claude:opus or codex".into()
        );
    }
    Ok(Attempts(vec![AttemptChoices { agent, model, home: String::new() }]))
}

impl WorkflowArgs {
    pub(super) fn is_used(&self) -> bool {
        !self.after.is_empty() || !self.attempts.is_empty() || self.choose.is_some()
    }

    pub(super) fn has_attempts(&self) -> bool {
        !self.attempts.is_empty()
    }

    pub(super) fn to_choices(&self) -> LaunchChoices {
        LaunchChoices {
            after: self.after.clone(),
            attempts: self.attempts.iter().flat_map(|attempts| attempts.0.clone()).collect(),
            choose: self.choose.clone().unwrap_or_default(),
            ..LaunchChoices::default()
        }
    }
}

/// Tasks that are launched together share their uploads.
pub(super) async fn build_requests(app: &App, tasks: &[LaunchArgs]) -> Result<Vec<LaunchRunnersRequest>> {
    let (mut requests, mut uploads) = (Vec::new(), Uploads::default());
    for args in tasks {
        requests.push(Box::pin(build_request_with(app, args, &mut uploads)).await?);
    }
    Ok(requests)
}

/// Launches all of the tasks, or none.
pub(super) async fn launch(
    app: &App,
    tasks: &[LaunchArgs],
    request_id: Option<Uuid>,
) -> Result<LaunchRunnersResponse> {
    let launches = build_requests(app, tasks).await?;
    let call = async |channel, request_id| {
        client::workflows(channel)
            .launch_tasks(LaunchTasksRequest { request_id, launches: launches.clone() })
            .await
    };
    let response = Box::pin(app.client()?.mutate("launch the tasks", request_id, call)).await?;
    tuning::print_notes(&response.notes);
    Ok(response)
}
