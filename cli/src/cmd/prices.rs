//! The `prices` command, which shows or replaces the price list that the cluster uses to convert model tokens into dollars.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use stratavore_proto::v1::{GetBillRequest, GetPricesRequest, SetPricesRequest};

use crate::app::App;
use crate::errors::{Failure, OK, Result};
use crate::{client, view};

#[derive(Debug, Clone, Args)]
pub(crate) struct PricesArgs {
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Clone, Subcommand)]
enum Action {
    /// Print the price list in the format that `prices set` reads.
    #[command(after_help = "Example:\n  stratavore prices show >prices.yaml")]
    Show,
    /// Replace the list for the whole cluster, or add to it; past charges stay as they are.
    #[command(
        after_help = "Examples:\n  stratavore prices set prices.yaml\n  stratavore prices set --add new-models.yaml"
    )]
    Set {
        /// A price list in the format that `stratavore prices show` prints.
        file: PathBuf,
        /// Keep the prices of the models that the file does not name.
        #[arg(long)]
        add: bool,
    },
}

pub(crate) async fn run(app: &App, args: PricesArgs) -> Result<ExitCode> {
    let price_list = if let Some(Action::Set { file, add }) = args.action {
        let too_large = || std::io::Error::other("it is too large for a price list");
        // `read` returns `None` for a file that is too large.
        let text = stratavore_settings::file::read(&file)
            .and_then(|text| text.ok_or_else(too_large))
            .map_err(|error| {
                Failure::usage(format!("cannot read {}", file.display()))
                    .cause(error.to_string())
                    .advise("`stratavore prices show >FILE` writes a list to start from")
            })?;
        let call = async |channel, request_id| {
            client::budgets(channel)
                .set_prices(SetPricesRequest { request_id, text: text.clone(), add })
                .await
        };
        // `None` means that the user gave no request id, so the client generates one.
        app.client()?.mutate("set the prices", None, call).await?
    } else {
        let call = async |channel| client::budgets(channel).get_prices(GetPricesRequest {}).await;
        app.client()?.read("read the prices", call).await?
    };
    view::spending::print_prices(app.output(), &price_list)?;
    price_list.notices.iter().for_each(|notice| view::print_message(notice));
    OK
}

pub(super) const UNPRICED_ADVICE: &str =
    "run `stratavore prices set --add FILE` to price their future requests";

pub(super) fn describe_unpriced(models: &[String]) -> String {
    format!("these models have no price, and are charged at their provider's highest: {models:?}")
}

/// The models that were used since that time and still have no price. Empty if the cluster does not say.
pub(super) async fn unpriced_models(app: &App, since_unix_ms: u64) -> Vec<String> {
    let Ok(cluster) = app.client() else { return Vec::new() };
    let request = GetBillRequest { since_unix_ms, ..GetBillRequest::default() };
    let call = async |channel| client::budgets(channel).get_bill(request.clone()).await;
    let mut models = cluster.read("read the bill", call).await.unwrap_or_default().unpriced_models;
    if !models.is_empty() {
        let call = async |channel| client::budgets(channel).get_prices(GetPricesRequest {}).await;
        let list = cluster.read("read the prices", call).await.unwrap_or_default();
        models.retain(|model| list.listed_name(model).is_none());
    }
    models
}
