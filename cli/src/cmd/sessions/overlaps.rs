//! `stratavore sessions overlaps`: lists the sessions whose unmerged changes conflict.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use stratavore_proto::v1::ListSessionsRequest;

use crate::app::App;
use crate::args::Output;
use crate::errors::{Exit, Failure, Result};
use crate::filter::one_line;
use crate::view::table::Table;
use crate::view::work::OverlapJson;
use crate::{cluster_reads, complete, session, view};

const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Args)]
pub(super) struct OverlapsArgs {
    /// Only the sessions of this project.
    #[arg(add = complete::projects())]
    project: Option<String>,
}

#[derive(Debug, Serialize)]
struct PairJson {
    project: String,
    session: String,
    #[serde(flatten)]
    overlap: OverlapJson,
}

pub(super) async fn run(app: &App, args: OverlapsArgs, project_flag: Option<String>) -> Result<()> {
    let project = args.project.or(project_flag).unwrap_or_default();
    let projects = cluster_reads::fetch_projects(app, &project, false).await?;
    if projects.is_empty() && !project.is_empty() {
        return Err(Failure::new(Exit::NotFound, format!("there is no project {project:?}"))
            .advise("stratavore projects"));
    }
    let request = ListSessionsRequest { project, overlapping: true, ..Default::default() };
    let (mut sessions, _) = session::list(app, request).await?;
    sessions.sort_by(|one, other| (&one.project, &one.name).cmp(&(&other.project, &other.name)));
    let (mut pairs, mut listed) = (Vec::new(), BTreeSet::new());
    for session in &sessions {
        // Both sessions of a pair have it on record.
        for overlap in
            session.overlaps.iter().filter(|it| listed.insert(BTreeSet::from([&session.name, &it.session])))
        {
            pairs.push(PairJson {
                project: session.project.clone(),
                session: session.name.clone(),
                overlap: overlap.into(),
            });
        }
    }
    view::print_list(app.output(), "OverlapList", pairs.iter().collect(), || {
        let mut table = Table::new(&["PROJECT", "SESSION", "WITH", "FILES"]).wrap_last_column();
        for PairJson { project, session, overlap } in &pairs {
            table.add_row(
                [project.as_str(), session, overlap.other(), &overlap.files_text()].map(Into::into).into(),
            );
        }
        table
    })?;

    let status = cluster_reads::fetch_status(app.client()?, false, STATUS_TIMEOUT).await?;
    let is_asked_for = |note: &String| {
        projects.iter().any(|project| note.starts_with(&format!("overlaps of {} ", project.name)))
    };
    let mut notes: Vec<_> =
        status.nodes.into_iter().flat_map(|node| node.alarms).filter(is_asked_for).collect();
    if pairs.is_empty() && notes.is_empty() && app.output() == Output::Table {
        notes.push("no unmerged changes conflict".into());
    }
    notes.iter().for_each(|note| view::print_message(&one_line(note)));
    Ok(())
}
