//! Implements `launch --dry-run`. The dry run asks the cluster where each runner would start, or why it would wait, without
//! launching anything.

use std::collections::BTreeMap;
use std::process::ExitCode;

use serde::Serialize;
use stratavore_proto::v1::{CreateProjectRequest, PreviewLaunchRequest, PreviewLaunchResponse};

use super::{LaunchArgs, build_request};
use crate::app::App;
use crate::args::Output;
use crate::cmd::{explain, new};
use crate::errors::{OK, Result};
use crate::view::json::{self, Object, non_empty};
use crate::view::style::{CAUTION, GOOD};
use crate::view::table::{Cell, Table, stdout_width};
use crate::{client, cluster_reads, filter, session, suggested_commands, view};

#[derive(Debug, Serialize)]
struct PreviewJson {
    runners: Vec<RunnerJson>,
    /// For each host, whether it could run the first of the waiting runners.
    hosts: Vec<explain::VerdictJson>,
}

#[derive(Debug, Serialize)]
struct RunnerJson {
    name: String,
    project: String,
    /// `None` if the runner would wait.
    host: Option<String>,
    /// Why the runner would wait. This is set only for the first waiting runner of each launch.
    summary: Option<String>,
    /// What the user can do so that the runner fits on a host.
    advice: Option<String>,
}

/// Reports what the launches would do; `launch_args` has one element for each launch. If the cluster would refuse a launch, this
/// returns the same error as a real launch.
pub(super) async fn run(app: &App, launch_args: &[LaunchArgs]) -> Result<ExitCode> {
    let (mut launches, mut new_projects) = (Vec::new(), BTreeMap::new());
    for args in launch_args {
        // A real launch with `--from DIR` creates its project if the project does not exist. The preview must therefore treat
        // that project as if it had been created.
        if let Some(from) = &args.session.from
            && cluster_reads::fetch_project_for_launch(app, &args.project).await?.is_none()
        {
            let new_project = CreateProjectRequest {
                name: args.project.clone(),
                path: session::tree::check_uploadable_directory(from)?.to_string_lossy().into(),
                max_runners: args.count.max(new::DEFAULT_MAX_RUNNERS),
                ..Default::default()
            };
            new_projects.entry(&args.project).or_insert(new_project);
        }
        launches.push(Box::pin(build_request(app, args)).await?);
    }
    let request = PreviewLaunchRequest { launches, creates: new_projects.into_values().collect() };
    let call = async |channel| client::runners(channel).preview_launch(request.clone()).await;
    let preview = Box::pin(app.client()?.read("preview the launch", call)).await?;
    match app.output() {
        Output::Json => json::print(&Object::new("LaunchPreview", preview_to_json(&preview)))?,
        Output::Table => {
            view::print(&format_preview(&preview))?;
            view::print_message("dry run: nothing was launched");
        }
    }
    OK
}

fn preview_to_json(preview: &PreviewLaunchResponse) -> PreviewJson {
    let runners = preview.runners.iter().map(|runner| RunnerJson {
        name: runner.name.clone(),
        project: runner.project.clone(),
        host: non_empty(&runner.host),
        summary: non_empty(&runner.summary),
        advice: non_empty(&runner.advice),
    });
    PreviewJson { runners: runners.collect(), hosts: explain::verdicts_to_json(&preview.hosts) }
}

fn format_preview(preview: &PreviewLaunchResponse) -> String {
    let mut table = Table::new(&["RUNNER", "PROJECT", "WOULD"]);
    for runner in &preview.runners {
        let outcome = match runner.host.as_str() {
            "" => Cell::styled(CAUTION, "wait"),
            host => Cell::styled(GOOD, format!("start on {host}")),
        };
        table.add_row(vec![runner.name.as_str().into(), runner.project.as_str().into(), outcome]);
    }
    // `preview.hosts` says whether each host could run the first waiting runner.
    let (mut text, mut hosts) = (table.render(stdout_width()), preview.hosts.as_slice());
    // `summary` says why a runner would wait. Only the first waiting runner of each launch has one.
    for runner in preview.runners.iter().filter(|runner| !runner.summary.is_empty()) {
        let reason_line = filter::one_line(&format!(
            "{} would wait: {}",
            runner.name,
            suggested_commands::adapt_suggestions(&runner.summary)
        ));
        // `mem::take` leaves `hosts` empty, so the hosts are printed only for the first waiting runner.
        text.push_str(&format!(
            "\n{reason_line}\n{}",
            explain::format_details(&runner.advice, std::mem::take(&mut hosts))
        ));
    }
    text
}
