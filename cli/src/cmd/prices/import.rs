//! `prices import`: reads a public price list, shows what it would change, and stores it.

use std::io::{self, Read};
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use stratavore_adapter::shell;
use stratavore_outbound::{Proxied, client_for};
use stratavore_proto::v1::SetPricesRequest;
use url::Url;

use super::litellm::{self, BYTES_MAX, Unusable};
use crate::app::App;
use crate::errors::{Exit, Failure, OK, Result};
use crate::term::prompt::{Usually, offer};
use crate::view;

const DOWNLOAD_TIMEOUT: Duration = Duration::from_mins(2);
const REDIRECTS_MAX: usize = 5;

#[derive(Debug, Clone, Args)]
pub(super) struct ImportArgs {
    /// A file or URL in the format of LiteLLM's model_prices_and_context_window.json.
    #[arg(value_name = "FILE|URL")]
    source: String,
    /// Only show the changes.
    #[arg(long)]
    dry_run: bool,
    /// Also replace your own prices of the models that the list has.
    #[arg(long)]
    overwrite: bool,
    /// Store the changes without asking.
    #[arg(short = 'y', long, conflicts_with = "dry_run")]
    yes: bool,
}

pub(super) async fn run(app: &App, args: &ImportArgs) -> Result<ExitCode> {
    let unusable = |cause: String| {
        Failure::usage(format!("cannot import {}, so no price has changed", args.source))
            .cause(cause)
            .advise("name a complete copy of LiteLLM's model_prices_and_context_window.json")
    };
    let text = read(&args.source)
        .await
        .map_err(|error| unusable(stratavore_settings::format_error_chain(&error)))?;
    let models = litellm::convert(&text).map_err(|why| unusable(why.to_string()))?;
    let text = serde_json::json!({"date": super::today(), "models": models}).to_string();
    let request = SetPricesRequest { text, is_public: true, overwrite: args.overwrite, ..Default::default() };
    let before = super::get(app).await?;
    let after = super::set(app, SetPricesRequest { dry_run: true, ..request.clone() }).await?;
    let count = view::prices::print_changes(app.output(), &before, &after)?;
    after.notices.iter().for_each(|notice| view::print_message(notice));
    if count == 0 {
        view::print_message("the import changes no price");
    } else if args.dry_run {
        view::print_message("dry run: no price has changed");
    } else if args.yes
        || offer(app, &format!("Store these {count} changes for the whole cluster?"), Usually::No)?
    {
        super::set(app, request).await?;
        view::print_message(&format!("stored {count} changes; they apply to future requests"));
    } else {
        return Err(Failure::new(Exit::Conflict, "no price has changed")
            .cause("that needs your consent")
            .advise(format!(
                "stratavore prices import {} --yes{}",
                shell::quote(&args.source),
                if args.overwrite { " --overwrite" } else { "" }
            )));
    }
    OK
}

async fn read(source: &str) -> io::Result<String> {
    let mut bytes = Vec::new();
    match Url::parse(source).ok().filter(|url| matches!(url.scheme(), "http" | "https")) {
        Some(url) => {
            download(url, &mut bytes).await.map_err(|error| io::Error::other(error.without_url()))?
        }
        None => drop(std::fs::File::open(source)?.take(BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?),
    }
    if bytes.len() > BYTES_MAX {
        return Err(io::Error::other(Unusable::TooLarge));
    }
    stratavore_settings::file::decode(&bytes)
}

/// Stops once it has more than [`BYTES_MAX`].
async fn download(url: Url, bytes: &mut Vec<u8>) -> reqwest::Result<()> {
    let client = client_for(&url, Proxied::All)
        .https_only(url.scheme() == "https")
        .redirect(reqwest::redirect::Policy::limited(REDIRECTS_MAX))
        .timeout(DOWNLOAD_TIMEOUT)
        .build()?;
    let mut response = client.get(url).send().await?.error_for_status()?;
    while bytes.len() <= BYTES_MAX
        && let Some(chunk) = response.chunk().await?
    {
        bytes.extend_from_slice(&chunk);
    }
    Ok(())
}
