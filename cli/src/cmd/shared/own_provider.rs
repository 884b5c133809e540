//! Notices an endpoint in a coding agent's own settings, to which no stored key goes, and offers to store it as a provider.

use std::path::Path;

use stratavore_adapter::providers::OwnProvider;
use stratavore_adapter::shell::quote;
use stratavore_adapter::{AgentChoice, Kind};
use stratavore_outbound::is_loopback;
use stratavore_proto::v1::{Isolation, ResolveLaunchResponse, SetProviderRequest};
use url::Url;

use super::repository::Repository;
use crate::app::App;
use crate::cmd::{providers, secrets};
use crate::errors::{Exit, Failure, Result};
use crate::filter::one_line;
use crate::session::env_variable;
use crate::term::prompt::{Usually, offer};
use crate::view;

/// Returns whether a provider was stored.
pub(super) async fn offer_to_store(app: &App, resolved: &ResolveLaunchResponse) -> Result<bool> {
    let Some(agent) = AgentChoice::of(&resolved.agent, &resolved.command).and_then(AgentChoice::coding_agent)
    else {
        return Ok(false);
    };
    let root = Repository::around(".".as_ref()).ok().map(|repository| repository.root);
    let read = |path: &Path| stratavore_settings::file::read(path).ok().flatten();
    let Some(own) = agent.own_provider(root.as_deref(), &|name| env_variable(name), &read) else {
        return Ok(false);
    };
    let file = own.file.display();
    let Some(url) = own.url.as_deref().and_then(|url| Url::parse(url).ok()) else {
        if let Some(model) = own.model.as_ref().filter(|_| agent.kind == Kind::Acp) {
            view::print_message(&one_line(&format!(
                "{file} is not sent to the host; `--model {}` chooses its model",
                quote(model)
            )));
        }
        return Ok(false);
    };
    let origin = url.origin().ascii_serialization();
    let found = format!("{file} points {} at {origin}", agent.label);
    if let Some(stored) = &resolved.endpoint {
        if !stored.starts_with(&origin) {
            view::print_message(&format!("{found}, but this task uses the stored endpoint {stored}"));
        }
        return Ok(false);
    }
    // Somebody else may have written a file in the repository.
    let usually =
        if root.is_some_and(|root| own.file.starts_with(root)) { Usually::No } else { Usually::Yes };
    let with_key = if own.key.is_some() { ", with its key," } else { "" };
    if offer(app, &format!("{found}. Store it{with_key} as your provider for all projects?"), usually)? {
        return Box::pin(store(app, own)).await.map(|()| true);
    }
    let is_sandboxed = matches!(resolved.isolation(), Isolation::Sandbox | Isolation::Container);
    let next = format!("store it with `{}`, or remove it from that file", set_command(&own, &url));
    let cause = if agent.kind == Kind::Acp {
        "that file is not sent to the host"
    } else if is_sandboxed && is_loopback(&url) {
        "inside a sandbox, that address means the sandbox itself"
    } else {
        "stored keys do not go to an endpoint in a settings file"
    };
    let may_work = resolved.sees_host_login || own.brings_login;
    if may_work && !(is_sandboxed && is_loopback(&url) && agent.kind != Kind::Acp) {
        view::print_message(&format!("warning: {found}, but {cause}; {next}"));
        return Ok(false);
    }
    Err(Failure::new(Exit::Conflict, found).cause(format!("{cause}, so no task was started")).advise(next))
}

async fn store(app: &App, own: OwnProvider) -> Result<()> {
    let key = match own.key {
        Some(key) => key,
        None if offer(app, "Does it need an API key?", Usually::Yes)? => {
            secrets::read_value("API key").await?
        }
        None => String::new(),
    };
    let request = SetProviderRequest {
        api: own.api.into(),
        url: own.url,
        key: Some(key),
        model: own.model,
        bearer: own.uses_bearer,
        ..Default::default()
    };
    let result = providers::store(app, request).await;
    if result.is_err() {
        view::print_message("`stratavore providers set` stores it with other options");
    }
    result.map(drop)
}

fn set_command(own: &OwnProvider, url: &Url) -> String {
    let url = url.origin().ascii_serialization() + url.path().trim_end_matches('/');
    let model =
        own.model.as_ref().map(|model| format!(" --model {}", quote(&one_line(model)))).unwrap_or_default();
    format!(
        "stratavore providers set {} --url {}{model}{}",
        own.api,
        quote(&url),
        if own.uses_bearer { " --bearer" } else { "" }
    )
}
