//! `stratavore init`: follows the project's setup task, and writes the `.stratavore.yaml` that it has proven.

mod access;
mod advice;
mod checkout;
mod docker;
mod files;
mod kept_draft;
mod mirrors;
mod remote;
mod setup;
mod started;
mod user_registries;
mod waivers;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use serde::Serialize;
use stratavore_proposal::Draft;
use stratavore_settings::project;

use super::shared::repository::Repository;
use crate::app::App;
use crate::errors::{OK, Result};
use crate::filter::one_line;
use crate::term::prompt::{Usually, offer};
use crate::{complete, view};

#[derive(Debug, Clone, Args)]
pub(crate) struct InitArgs {
    /// A directory of the repository, or the URL of one that hosts can fetch.
    #[arg(value_name = "DIR|URL", default_value = ".")]
    dir: PathBuf,
    /// Only print the first draft of the file. This needs no cluster.
    #[arg(long, conflicts_with_all = ["repair", "allow", "record_failures", "resume", "store_tokens", "waive"])]
    dry_run: bool,
    /// Answer yes to changing an existing file, using the devcontainer and your package mirrors, and allowing the hosts named in the repository's configuration.
    #[arg(short = 'y', long)]
    yes: bool,
    /// Let the project's sandboxes reach this destination too.
    #[arg(long, value_name = "DESTINATION", value_delimiter = ',')]
    allow: Vec<String>,
    /// Have the coding agent also try the gates of CI that the file lists as not run.
    #[arg(long)]
    repair: bool,
    /// Never ask the coding agent, even if the draft fails or leaves out a gate of CI.
    #[arg(long, conflicts_with_all = ["repair", "repair_limit"])]
    no_repair: bool,
    #[arg(
        help = "The most that the coding agent may cost, in dollars. The cluster can set another default [default: 5]"
    )]
    #[arg(long, value_name = "USD", value_parser = stratavore_settings::amount::parse_cost_limit)]
    repair_limit: Option<u64>,
    /// Accept that this test suite or lint of CI does not run, so that results no longer warn about it.
    #[arg(long, value_name = "SUITE")]
    waive: Vec<String>,
    /// Record the tests that fail without any change as known failures, without asking.
    #[arg(long)]
    record_failures: bool,
    /// Store the tokens for your package mirrors as your secrets, without asking.
    #[arg(long)]
    store_tokens: bool,
    /// Continue with the draft saved by a failed run, including your edits to it.
    #[arg(long)]
    resume: bool,
    /// Print the JSON Schema of .stratavore.yaml, for an editor.
    #[arg(long)]
    schema: bool,
    /// The project; by default this repository's, which is created if it is missing. Outside a repository, the project's own files are used.
    #[arg(long, value_name = "PROJECT", add = complete::projects())]
    project: Option<String>,
}

#[derive(Debug, Serialize)]
struct ReadyJson<'a> {
    /// `None` in a dry run, which proves and writes nothing.
    project: Option<&'a str>,
    content: &'a str,
    written: Vec<String>,
    /// The gates of CI that neither run nor are waived.
    not_run: Vec<&'a str>,
}

impl<'a> ReadyJson<'a> {
    fn of(project: Option<&'a str>, draft: &'a Draft, written: Vec<String>) -> Self {
        let not_run = draft.checks.open_suites().map(|entry| entry.suite.as_str()).collect();
        Self { project, content: &draft.text, written, not_run }
    }
}

impl InitArgs {
    fn agrees(&self, app: &App, question: &str, usually: Usually) -> Result<bool> {
        Ok(self.yes || offer(app, question, usually)?)
    }

    /// As git reads it: a colon before the first slash makes `git@host:path` an address.
    fn url(&self) -> Option<&str> {
        let text = self.dir.to_str().filter(|_| !self.dir.exists())?;
        text.split('/').next()?.contains(':').then_some(text)
    }
}

fn say(text: &str) {
    view::print_message(&one_line(text));
}

/// Quotes a file or an output.
fn show(text: &str) {
    let text = view::session::sanitized(text.as_bytes());
    view::print_verbatim(&format!("\n  {}\n", text.trim_end().replace('\n', "\n  ")));
}

/// A note can have several lines, and its own indentation.
fn print_notes(notes: &[String]) {
    for note in notes {
        view::print_message(&view::session::sanitized(note.as_bytes()));
    }
}

pub(crate) async fn run(app: &App, args: InitArgs) -> Result<ExitCode> {
    if args.schema {
        view::print(&format!("{:#}\n", project::schema()))?;
        return OK;
    }
    if args.url().is_some() {
        return Box::pin(remote::run(app, &args)).await;
    }
    match Repository::around(&args.dir) {
        Ok(repository) => Box::pin(checkout::run(app, &args, &repository)).await,
        Err(_) if args.project.is_some() && args.dir.as_os_str() == "." => {
            Box::pin(remote::run(app, &args)).await
        }
        Err(failure) => Err(failure),
    }
}
