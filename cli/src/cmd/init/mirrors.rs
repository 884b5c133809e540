//! Offers to use the user's package mirrors and certificate authorities in sandboxes, which would otherwise use the public registries.

use std::collections::BTreeMap;
use std::path::Path;

use sha2::{Digest, Sha256};
use stratavore_proposal::{NewFiles, Proposal};
use stratavore_proto::v1::SetSecretRequest;
use stratavore_settings::project::{NAME, Registry, Settings};
use stratavore_settings::{ca_bundle, file};

use super::user_registries::{Found, Mirror, User};
use super::{InitArgs, say};
use crate::app::App;
use crate::cmd::secrets;
use crate::errors::Result;
use crate::term::prompt::{Usually, offer};

pub(super) const CA_FILE: &str = ".stratavore-ca.crt";
const TO_AGREE: &str =
    "to use it, remove the `workspace` section once it is written, and run `stratavore init --yes`";

/// Reads only the settings of the package managers that the repository uses.
pub(super) fn find(root: &Path, proposal: &Proposal) -> Found {
    let read = |path: &Path| path.is_file().then(|| file::read(path).ok()?).flatten();
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let user = User { home: &std::env::home_dir().unwrap_or_default(), variable: &variable, read: &read };
    let mut found = Found::default();
    if proposal.destinations.contains_key("@npm") {
        found.read_npm(&user, &read(&root.join(".npmrc")).unwrap_or_default());
    }
    if proposal.destinations.contains_key("@pypi") {
        found.read_python(&user);
    }
    if proposal.destinations.contains_key("@cargo") {
        found.read_cargo(&user);
    }
    ca_bundle::certificates(&ca_bundle::system()).iter().for_each(|pem| drop(found.certificates.remove(pem)));
    found.notes.iter().for_each(|note| say(&format!("note: {note}")));
    found
}

/// Names the mirrors that `workspace` lacks.
pub(super) fn note_unused(found: &Found, workspace: &Settings, advice: &str) {
    for Mirror { registry, source, .. } in &found.mirrors {
        if workspace.registries.iter().all(|used| used.url != registry.url) {
            say(&format!(
                "note: {source} names the registry {}, which sandboxes do not use; {advice}",
                registry.url
            ));
        }
    }
}

fn host_of(registry: &Registry) -> String {
    registry.address().map(|url| url.authority().to_owned()).unwrap_or_default()
}

/// It depends on the whole URL, so that it replaces no secret of another registry.
fn secret_name(registry: &Registry) -> String {
    let host = host_of(registry).to_uppercase().replace(|c: char| !c.is_ascii_alphanumeric(), "_");
    format!("REGISTRY_{host:.40}_{}", data_encoding::HEXUPPER.encode(&Sha256::digest(&registry.url)[..2]))
}

fn lines_of(registry: &Registry) -> Vec<String> {
    let keys = serde_json::json!(registry);
    let present = ["url", "scope", "user", "secret"].into_iter().filter(|key| !keys[key].is_null());
    let first = format!("  - type: {}", keys["type"].as_str().unwrap_or_default());
    std::iter::once(first).chain(present.map(|key| format!("    {key}: {}", keys[key]))).collect()
}

/// Returns the secret's name, if the user has agreed.
async fn store_token(app: &App, args: &InitArgs, registry: &Registry, token: &str) -> Result<Option<String>> {
    let name = secret_name(registry);
    let question = format!(
        "Store your token for {} as your secret {name}? All of your sessions can read it.",
        registry.url
    );
    if !args.store_tokens && (args.yes || !offer(app, &question, Usually::No)?) {
        say(&format!(
            "note: {} gets no token; `stratavore init --store-tokens` stores yours as a secret",
            registry.url
        ));
        return Ok(None);
    }
    Box::pin(secrets::set(
        app,
        SetSecretRequest { name: name.clone(), value: Some(token.into()), ..Default::default() },
    ))
    .await?;
    say(&format!("stored the secret {name}"));
    Ok(Some(name))
}

/// Adds what the user agrees to. Returns the files that the proposal then refers to, and the destinations to allow.
pub(super) async fn offer_all(
    app: &App,
    args: &InitArgs,
    root: &Path,
    proposal: &mut Proposal,
    base: &str,
) -> Result<(NewFiles, Vec<String>)> {
    let found = find(root, proposal);
    let existing = &Settings::parse(base.as_bytes()).unwrap_or_default();
    let only_workspace =
        Proposal { extra_workspace_lines: vec!["registries:".into()], ..Proposal::default() };
    let mut files = NewFiles::new();
    let mut destinations = Vec::new();
    if only_workspace.render(base) == base {
        note_unused(
            &found,
            existing,
            &format!(
                "add it to `workspace.registries` in {NAME}, or remove the `workspace` section and run `stratavore init`"
            ),
        );
        return Ok((files, destinations));
    }
    let lines = &mut proposal.extra_workspace_lines;
    let mut secrets = BTreeMap::new();
    for Mirror { mut registry, token, source } in found.mirrors {
        let fact = format!("{source} names the registry {}", registry.url);
        if !args.agrees(app, &format!("{fact}. Use it in the project's sandboxes?"), Usually::Yes)? {
            say(&format!("note: {fact}, which is not used without your consent; {TO_AGREE}"));
            continue;
        }
        if let Some(token) = token.filter(|_| !secrets.contains_key(&registry.url)) {
            secrets.insert(registry.url.clone(), store_token(app, args, &registry, &token).await?);
        }
        registry.secret = secrets.get(&registry.url).cloned().flatten();
        registry.user.take_if(|_| registry.secret.is_none());
        lines.extend(lines.is_empty().then(|| "registries:".into()));
        lines.extend(lines_of(&registry));
        destinations.push(host_of(&registry));
    }
    if let Some(source) = found.certificates.values().next() {
        let fact = format!("{source} has a private CA");
        if args.agrees(
            app,
            &format!("{fact}. Copy its certificate to {CA_FILE}, for the project's sandboxes?"),
            Usually::Yes,
        )? {
            lines.push(format!("ca_file: {CA_FILE}"));
            if root.join(CA_FILE).exists() {
                say(&format!("note: {CA_FILE} exists, and is used as it is"));
            } else {
                files.insert(CA_FILE.into(), found.certificates.into_keys().collect());
            }
        } else {
            say(&format!("note: {fact}, which sandboxes do not trust; {TO_AGREE}"));
        }
    }
    destinations.sort();
    destinations.dedup();
    Ok((files, destinations))
}
