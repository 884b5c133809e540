//! The `prices` command, which shows or replaces the price list that the cluster uses to convert model tokens into dollars.

mod import;
mod litellm;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use stratavore_proto::price_list::ESTIMATE_MARGIN_PERCENT;
use stratavore_proto::v1::{GetBillRequest, GetPricesRequest, PriceList, SetPricesRequest};

use crate::app::App;
use crate::errors::{Failure, OK, Result};
use crate::remedy::{Advice, Remedy};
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
    /// Update the prices from LiteLLM's public list, after showing the changes. Your own prices and past charges stay.
    #[command(
        after_help = "Examples:\n  stratavore prices import model_prices_and_context_window.json --dry-run\n  \
        stratavore prices import https://raw.githubusercontent.com/BerriAI/litellm/main/model_prices_and_context_window.json"
    )]
    Import(import::ImportArgs),
}

pub(crate) async fn run(app: &App, args: PricesArgs) -> Result<ExitCode> {
    if let Some(Action::Import(args)) = &args.action {
        return Box::pin(import::run(app, args)).await;
    }
    let price_list = if let Some(Action::Set { file, add }) = args.action {
        let too_large = || std::io::Error::other("it is larger than 1 MiB");
        // `read` returns `None` for a file that is too large.
        let text = stratavore_settings::file::read(&file)
            .and_then(|text| text.ok_or_else(too_large))
            .map_err(|error| {
                Failure::usage(format!("cannot read {}", file.display()))
                    .cause(error.to_string())
                    .advise("`stratavore prices show >FILE` writes a list to start from")
            })?;
        set(app, SetPricesRequest { text, add, ..Default::default() }).await?
    } else {
        get(app).await?
    };
    view::prices::print(app.output(), &price_list)?;
    price_list.notices.iter().for_each(|notice| view::print_message(notice));
    OK
}

pub(super) async fn get(app: &App) -> Result<PriceList> {
    let call = async |channel| client::budgets(channel).get_prices(GetPricesRequest {}).await;
    app.client()?.read("read the prices", call).await
}

pub(super) async fn set(app: &App, request: SetPricesRequest) -> Result<PriceList> {
    let call = async |channel, request_id| {
        client::budgets(channel).set_prices(SetPricesRequest { request_id, ..request.clone() }).await
    };
    app.client()?.mutate("set the prices", None, call).await
}

/// The date for a list that is made now.
pub(super) fn today() -> String {
    format!("{:.10}", humantime::format_rfc3339(std::time::SystemTime::now()).to_string())
}

pub(super) fn unpriced_advice() -> Advice {
    Remedy::ImportPrices.into()
}

/// Says how each model without a price is charged.
fn describe_unpriced(list: &PriceList, models: &[String]) -> String {
    let describe = |model: &String| match list.predecessor(model) {
        Some(earlier) => format!("{model:?} is estimated from {earlier}, plus {ESTIMATE_MARGIN_PERCENT}%"),
        None => format!("{model:?} is charged at its provider's highest prices"),
    };
    format!("these models have no price: {}", Vec::from_iter(models.iter().map(describe)).join(", "))
}

/// Describes the models that were used since that time and still have no price. `None` also if the cluster does not say.
pub(super) async fn unpriced_models(app: &App, since_unix_ms: u64) -> Option<String> {
    let request = GetBillRequest { since_unix_ms, ..GetBillRequest::default() };
    let call = async |channel| client::budgets(channel).get_bill(request.clone()).await;
    let bill = app.client().ok()?.read("read the bill", call).await.ok()?;
    let mut models = Some(bill.unpriced_models).filter(|models| !models.is_empty())?;
    let list = get(app).await.unwrap_or_default();
    models.retain(|model| list.listed_name(model).is_none());
    (!models.is_empty()).then(|| describe_unpriced(&list, &models))
}
