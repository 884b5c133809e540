//! `projects`.

use std::process::ExitCode;

use clap::Args;

use super::OK;
use crate::app::App;
use crate::complete;
use crate::errors::{Exit, Failure, Result};
use crate::read;
use crate::view;

#[derive(Debug, Clone, Args)]
pub(crate) struct ProjectsArgs {
    /// Only this one.
    #[arg(add = complete::projects())]
    pub(crate) name: Option<String>,
    /// Answer from the node's own state, without asking the leader.
    #[arg(long)]
    pub(crate) stale: bool,
    /// Further columns.
    #[arg(long)]
    pub(crate) verbose: bool,
}

/// Prints the projects.
///
/// # Errors
/// An unknown name, or the cluster's refusal.
pub(crate) async fn run(app: &App, args: ProjectsArgs) -> Result<ExitCode> {
    let name = args.name.unwrap_or_default();
    let projects = read::projects(app, &name, args.stale).await?;
    if projects.is_empty() && !name.is_empty() {
        return Err(Failure::new(Exit::NotFound, format!("cannot show project {name}"))
            .cause(format!("there is no project \"{name}\""))
            .next(format!("stratavore new {name}")));
    }
    view::project::print(app.output(), &projects, args.verbose)?;
    if projects.is_empty() && app.output() == crate::args::Output::Table {
        view::tell("no projects yet; next: stratavore new NAME");
    }
    OK
}
