//! The `outcomes` command, which counts what has become of the work for pull requests.

use std::process::ExitCode;

use clap::Args;
use stratavore_proto::v1::GetOutcomesRequest;

use crate::app::App;
use crate::args::Output;
use crate::errors::{OK, Result};
use crate::filter::one_line;
use crate::view::outcomes::Dimension;
use crate::{client, complete, view};

#[derive(Debug, Clone, Args)]
pub(crate) struct OutcomesArgs {
    /// One line for each of these, separated by commas.
    #[arg(long, value_enum, ignore_case = true, value_delimiter = ',', default_value = "project")]
    by: Vec<Dimension>,
    /// Limit the list to this project.
    #[arg(long, add = complete::projects())]
    project: Option<String>,
    /// Only work that has begun in so many weeks, with the present one.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    weeks: Option<u32>,
}

pub(crate) async fn run(app: &App, args: OutcomesArgs) -> Result<ExitCode> {
    let request = GetOutcomesRequest {
        project: args.project.unwrap_or_default(),
        by: args.by.iter().map(|dimension| dimension.name()).collect(),
        weeks: args.weeks.unwrap_or_default(),
    };
    let call = async |channel| client::forges(channel).get_outcomes(request.clone()).await;
    let answer = Box::pin(app.client()?.read("count the outcomes", call)).await?;
    view::outcomes::print(app.output(), &args.by, &answer.lines)?;
    answer.notes.iter().for_each(|note| view::print_message(&one_line(note)));
    if app.output() == Output::Table && answer.lines.iter().any(|line| line.micro_usd > 0) {
        view::print_message(
            "costs are at list prices; a model without a price counts at the highest listed prices",
        );
    }
    if answer.lines.is_empty() && app.output() == Output::Table {
        view::print_message(
            "no work for a pull request has begun; next: label an issue, or launch with --pr",
        );
    }
    OK
}
