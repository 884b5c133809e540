//! The `providers` command.

use std::process::ExitCode;

use clap::builder::PossibleValuesParser;
use clap::{Args, Subcommand};
use serde::Serialize;
use stratavore_adapter::CodingAgent;
use stratavore_proto::model_api::{ALLOWED_URLS_VARIABLE, ModelApi};
use stratavore_proto::price_list::ESTIMATE_MARGIN_PERCENT;
use stratavore_proto::v1::{
    ModelProvider, RemoveProviderRequest, SetPricesRequest, SetProviderRequest, SetProviderResponse,
    SetSecretRequest,
};
use url::Url;

use super::{prices, secrets};
use crate::app::App;
use crate::errors::{Failure, OK, Result};
use crate::filter::one_line;
use crate::view::json::non_empty;
use crate::view::table::Table;
use crate::view::time;
use crate::{client, complete, view};

#[derive(Debug, Clone, Args)]
pub(crate) struct ProvidersArgs {
    /// Manage this project's providers, which everybody uses there. The default is your own, which you use in every project.
    #[arg(long, global = true, value_name = "PROJECT", add = complete::projects())]
    project: Option<String>,
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Clone, Subcommand)]
enum Action {
    /// Test a provider from a host, and store it. The key is read from a hidden prompt or stdin.
    #[command(after_help = "Examples:\n  \
        stratavore providers set gemini\n  \
        stratavore providers set openai --url https://llm.example.com --model qwen3 --project web <key.txt\n  \
        stratavore providers set anthropic --url http://127.0.0.1:8080 --model qwen3 --no-key --price 0,0")]
    Set(SetArgs),
    /// Show the providers.
    #[command(after_help = "Example:\n  stratavore providers list --project web")]
    List,
    /// Allow your model API keys to be sent to a URL that someone else configured, such as a project's gateway.
    #[command(after_help = "Example:\n  stratavore providers allow https://llm.example.com")]
    Allow {
        /// The base URL of the model server or gateway.
        #[arg(value_parser = parse_url)]
        url: Url,
    },
    /// Remove a provider and its key. Running sessions keep it until they restart.
    #[command(after_help = "Example:\n  stratavore providers remove openai")]
    Remove {
        /// The API whose provider to remove.
        #[arg(value_parser = api_parser(), ignore_case = true)]
        api: String,
    },
}

#[derive(Debug, Clone, Args)]
struct SetArgs {
    /// The API that the server implements.
    #[arg(value_parser = api_parser(), ignore_case = true)]
    api: String,
    /// The server's URL, as the hosts reach it. The default is the official service.
    #[arg(long)]
    url: Option<String>,
    /// The model that sessions use unless they name another.
    #[arg(long)]
    model: Option<String>,
    /// The model's price in dollars per million tokens. It applies to the whole cluster, and needs the admin role.
    #[arg(long, value_name = "INPUT,OUTPUT[,CACHED]", requires = "model", value_parser = parse_price)]
    price: Option<Price>,
    /// The model is a gateway's alias for this one, and shares its prices and context window. Needs the admin role.
    #[arg(long, value_name = "MODEL", requires = "model")]
    same_as: Option<String>,
    /// The model's context window in tokens, if the server does not list it. Needs the admin role.
    #[arg(long, value_name = "TOKENS", requires = "model")]
    context_window: Option<u64>,
    /// The server needs no key.
    #[arg(long)]
    no_key: bool,
    /// Store no key, because each person uses their own.
    #[arg(long, conflicts_with = "no_key")]
    personal_keys: bool,
    /// Send the key as a bearer token, as some gateways for the Anthropic API require.
    #[arg(long)]
    bearer: bool,
    /// The host that makes the test request.
    #[arg(long, add = complete::hosts())]
    host: Option<String>,
    /// Store the provider without a test request.
    #[arg(long, conflicts_with = "host")]
    no_test: bool,
}

#[derive(Debug, Clone, Copy, Serialize)]
struct Price {
    input: f64,
    output: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    cache_read: Option<f64>,
}

/// What is to be added to a model's record in the price list.
#[derive(Debug, Serialize)]
struct ModelRecord {
    #[serde(flatten)]
    price: Option<Price>,
    #[serde(skip_serializing_if = "Option::is_none")]
    same_as: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    context_window: Option<u64>,
}

#[derive(Debug, Serialize)]
struct ProviderJson {
    api: String,
    project: Option<String>,
    url: String,
    model: Option<String>,
    bearer: bool,
    personal_keys: bool,
    set_at: Option<String>,
}

fn api_parser() -> PossibleValuesParser {
    PossibleValuesParser::new(ModelApi::ALL.map(ModelApi::name))
}

fn parse_url(text: &str) -> std::result::Result<Url, &'static str> {
    let is_usable =
        |url: &Url| matches!(url.scheme(), "http" | "https") && !url.as_str().contains([',', '@', '?']);
    Url::parse(text).ok().filter(is_usable).ok_or("write it like https://llm.example.com")
}

fn parse_price(text: &str) -> std::result::Result<Price, &'static str> {
    let dollars =
        |part: &str| part.trim().trim_start_matches('$').parse().ok().filter(|usd| (0.0..=1e6).contains(usd));
    match text.split(',').map(dollars).collect::<Option<Vec<f64>>>().as_deref() {
        Some(&[input, output]) => Ok(Price { input, output, cache_read: None }),
        Some(&[input, output, cache_read]) => Ok(Price { input, output, cache_read: Some(cache_read) }),
        _ => Err("write the dollars for a million input and output tokens, like 0.5,2 or 0,0"),
    }
}

pub(crate) async fn run(app: &App, args: ProvidersArgs) -> Result<ExitCode> {
    let client = app.client()?;
    let project = args.project.unwrap_or_default();
    match args.action {
        Some(Action::Set(args)) => Box::pin(set(app, &project, args)).await?,
        Some(Action::Allow { url }) => Box::pin(allow(app, &project, &url)).await?,
        Some(Action::Remove { api }) => {
            let call = async |channel, request_id| {
                client::secrets(channel)
                    .remove_provider(RemoveProviderRequest {
                        request_id,
                        project: project.clone(),
                        api: api.clone(),
                    })
                    .await
            };
            client.mutate("remove the provider", None, call).await?;
        }
        Some(Action::List) | None => {}
    }
    print(app, &secrets::list(app, &project).await?.providers)?;
    OK
}

/// No model costs less than this for a million tokens, or more than this for one.
const PER_TOKEN_PRICE_MAX: f64 = 0.001;

async fn set(app: &App, project: &str, args: SetArgs) -> Result<()> {
    let key = match (args.personal_keys, args.no_key) {
        (true, _) if project.is_empty() => {
            return Err(Failure::usage("--personal-keys needs a project")
                .cause("your own provider uses your own key")
                .advise("add --project PROJECT"));
        }
        (true, _) => None,
        (_, true) => Some(String::new()),
        _ => Some(secrets::read_value("API key").await.map_err(|failure| {
            failure.advise("type the key or pipe it in, or add --no-key if the server needs none")
        })?),
    };
    let api = args.api.to_lowercase();
    let record =
        ModelRecord { price: args.price, same_as: args.same_as, context_window: args.context_window };
    let request = SetProviderRequest {
        request_id: String::new(),
        project: project.into(),
        api: api.clone(),
        url: args.url,
        key,
        model: args.model.clone(),
        bearer: args.bearer,
        skip_test: args.no_test,
        host: args.host,
    };
    let stored = store(app, request).await?;
    if let Some(tokens) = stored.context_window {
        view::print_message(&format!(
            "the server lists a context window of {tokens} tokens, so coding agents compact before that"
        ));
    }
    let sets_price = record.price.is_some() || record.same_as.is_some();
    if let Some(model) = args.model.filter(|_| sets_price || record.context_window.is_some()) {
        set_record(app, model.trim(), &record).await?;
    }
    match &stored.estimated_from {
        _ if sets_price || !stored.is_unpriced => {}
        Some(earlier) => view::print_message(&format!(
            "note: the model has no price yet, so its cost is estimated from {earlier}, and budgets are charged {ESTIMATE_MARGIN_PERCENT}% more"
        )),
        None => view::print_message(
            "warning: the model has no price, so budgets are charged the highest listed prices; an admin can add --same-as MODEL \
             for a gateway's alias, or --price INPUT,OUTPUT,CACHED",
        ),
    }
    if args.personal_keys {
        view::print_message(&format!(
            "each person agrees to send their key there with `stratavore providers allow {}`",
            stored.url
        ));
    }
    let agents = Vec::from_iter(CodingAgent::for_api(&api).map(|agent| format!("--agent {}", agent.program)));
    view::print_message(&format!("`stratavore run` uses it with {}", agents.join(" or ")));
    Ok(())
}

/// Tests and stores a provider, and prints what the test has found.
pub(super) async fn store(app: &App, request: SetProviderRequest) -> Result<SetProviderResponse> {
    let call = async |channel, request_id| {
        client::secrets(channel).set_provider(SetProviderRequest { request_id, ..request.clone() }).await
    };
    app.client()?.be_patient();
    let stored = app.client()?.mutate("set up the provider", None, call).await?;
    view::print_message(&stored.tested_on.as_ref().map_or_else(
        || format!("stored {} without a test", stored.url),
        |host| format!("{} answered a test request from host {host}", stored.url),
    ));
    stored
        .warnings
        .iter()
        .for_each(|warning| view::print_message(&format!("warning: {}", one_line(warning))));
    Ok(stored)
}

async fn set_record(app: &App, model: &str, record: &ModelRecord) -> Result<()> {
    let text = serde_json::json!({"date": prices::today(), "models": {model: record}}).to_string();
    let list = prices::set(app, SetPricesRequest { text, add: true, ..Default::default() })
        .await
        .inspect_err(|_| view::print_message("the provider is stored, but the model's record is not"))?;
    view::print_message(&format!(
        "in the whole cluster, {model} now has this record, in dollars per million tokens: {}",
        view::prices::describe(&list, model)
    ));
    if record.price.is_some_and(|price| price.output > 0.0 && price.output < PER_TOKEN_PRICE_MAX) {
        view::print_message(
            "warning: these look like prices per token, but --price takes dollars per million tokens, like 3,15",
        );
    }
    let has_no_discount =
        list.models.get(model).is_some_and(|price| price.input > 0 && price.cache_read >= price.input);
    if has_no_discount && record.price.is_some_and(|price| price.cache_read.is_none()) {
        view::print_message(
            "warning: no cache price is known for this model, so cached input is charged like fresh input, which can multiply a \
             task's cost; give it with --price INPUT,OUTPUT,CACHED, or name the model behind an alias with --same-as",
        );
    }
    Ok(())
}

pub(super) async fn allow(app: &App, project: &str, url: &Url) -> Result<()> {
    let url = url.as_str().trim_end_matches('/');
    let stored = secrets::list(app, project).await?.secrets;
    let before = match stored
        .into_iter()
        .find(|secret| secret.name == ALLOWED_URLS_VARIABLE && secret.project == project)
    {
        Some(secret) => secret.plain_value.ok_or_else(|| {
            Failure::usage("the list of allowed URLs cannot be extended")
                .cause(format!("{ALLOWED_URLS_VARIABLE} is stored as a secret, so it cannot be read"))
                .advise("remove it with `stratavore secrets remove`, and allow each URL again")
        })?,
        None => String::new(),
    };
    let all = Vec::from_iter(before.split_whitespace().filter(|known| *known != url).chain([url])).join(" ");
    secrets::set(
        app,
        SetSecretRequest {
            project: project.into(),
            name: ALLOWED_URLS_VARIABLE.into(),
            value: Some(all),
            plain: true,
            ..Default::default()
        },
    )
    .await?;
    let owner = non_empty(project)
        .map_or_else(|| "your secrets".into(), |project| format!("the secrets of {project}"));
    view::print_message(&format!(
        "the model keys among {owner} may now go to {url}; `stratavore secrets` lists that under {ALLOWED_URLS_VARIABLE}"
    ));
    Ok(())
}

fn print(app: &App, providers: &[ModelProvider]) -> Result<()> {
    let to_json = |provider: &ModelProvider| ProviderJson {
        api: provider.api.clone(),
        project: non_empty(&provider.project),
        url: provider.url.clone(),
        model: provider.model.clone(),
        bearer: provider.bearer,
        personal_keys: !provider.has_key,
        set_at: time::format_rfc3339(provider.set_at_unix_ms),
    };
    view::print_list(app.output(), "ProviderList", providers.iter().map(to_json).collect(), || {
        let mut table = Table::new(&["API", "FOR", "URL", "MODEL", "AGE"]);
        for provider in providers {
            let keys = if provider.has_key { "" } else { " (personal keys)" };
            let owner = non_empty(&provider.project)
                .map_or_else(|| "you".into(), |project| format!("project {project}{keys}"));
            table.add_row(vec![
                provider.api.as_str().into(),
                owner.into(),
                provider.url.as_str().into(),
                one_line(provider.model.as_deref().unwrap_or("-")).into(),
                time::format_age(provider.set_at_unix_ms).into(),
            ]);
        }
        table
    })
}
