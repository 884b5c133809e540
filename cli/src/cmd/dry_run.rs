//! `launch --dry-run`: asks the cluster where each runner would start, or why it would wait, without launching anything.

use std::collections::BTreeMap;
use std::process::ExitCode;

use serde::Serialize;
use stratavore_proto::v1::{CreateProjectRequest, PreviewLaunchRequest, PreviewLaunchResponse};

use super::launch::{self, LaunchArgs};
use super::{OK, explain, new};
use crate::app::App;
use crate::args::Output;
use crate::errors::Result;
use crate::view::json::{self, Object, non_empty};
use crate::view::style::{CAUTION, GOOD};
use crate::view::table::{Cell, Table, stdout_columns};
use crate::{client, filter, program, read, session, view};

#[derive(Debug, Serialize)]
struct PreviewJson {
    runners: Vec<RunnerJson>,
    /// Whether each host could take the first runner that would wait.
    hosts: Vec<explain::VerdictJson>,
}

#[derive(Debug, Serialize)]
struct RunnerJson {
    name: String,
    project: String,
    /// `None` if the runner would wait.
    host: Option<String>,
    /// Why it would wait. Only the first waiting runner of each launch has this.
    summary: Option<String>,
    advice: Option<String>,
}

/// Reports what the launches would do. A launch that the cluster would refuse fails as it would without `--dry-run`.
pub(super) async fn run(app: &App, all_args: &[LaunchArgs]) -> Result<ExitCode> {
    let (mut launches, mut new_projects) = (Vec::new(), BTreeMap::new());
    for args in all_args {
        // A real launch with `--from DIR` creates its project if that is missing, so the preview must assume the project too.
        if let Some(from) = &args.session.from
            && read::project_for_launch(app, &args.project).await?.is_none()
        {
            let create = CreateProjectRequest {
                name: args.project.clone(),
                path: session::tree::uploadable_directory(from)?.to_string_lossy().into(),
                max_runners: args.count.max(new::DEFAULT_MAX_RUNNERS),
                ..Default::default()
            };
            new_projects.entry(&args.project).or_insert(create);
        }
        launches.push(Box::pin(launch::request(app, args)).await?);
    }
    let request = PreviewLaunchRequest { launches, creates: new_projects.into_values().collect() };
    let call = async |channel| client::runners(channel).preview_launch(request.clone()).await;
    let answer = Box::pin(app.client()?.read("try the launch", call)).await?;
    match app.output() {
        Output::Json => json::print(&Object::new("LaunchPreview", as_json(&answer)))?,
        Output::Table => {
            view::print(&text(&answer))?;
            view::print_message("dry run: nothing was launched");
        }
    }
    OK
}

fn as_json(answer: &PreviewLaunchResponse) -> PreviewJson {
    let runners = answer.runners.iter().map(|runner| RunnerJson {
        name: runner.name.clone(),
        project: runner.project.clone(),
        host: non_empty(&runner.host),
        summary: non_empty(&runner.summary),
        advice: non_empty(&runner.advice),
    });
    PreviewJson { runners: runners.collect(), hosts: explain::verdicts(&answer.hosts) }
}

fn text(answer: &PreviewLaunchResponse) -> String {
    let mut table = Table::new(&["RUNNER", "PROJECT", "WOULD"]);
    for runner in &answer.runners {
        let outcome = match runner.host.as_str() {
            "" => Cell::styled(CAUTION, "wait"),
            host => Cell::styled(GOOD, format!("start on {host}")),
        };
        table.row(vec![runner.name.as_str().into(), runner.project.as_str().into(), outcome]);
    }
    // The hosts' verdicts concern the first runner that would wait, so `take` prints them only once.
    let (mut text, mut hosts) = (table.render(stdout_columns()), answer.hosts.as_slice());
    for runner in answer.runners.iter().filter(|runner| !runner.summary.is_empty()) {
        let why = filter::one_line(&format!(
            "{} would wait: {}",
            runner.name,
            program::adapt_suggestions(&runner.summary)
        ));
        text.push_str(&format!("\n{why}\n{}", explain::details(&runner.advice, std::mem::take(&mut hosts))));
    }
    text
}
