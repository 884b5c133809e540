//! Points the package managers at `workspace.registries` and `workspace.ca_file`. No file gets a secret's value (rule X7).

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use stratavore_settings::project::{Registry, RegistryKind, Settings};
use stratavore_settings::{ca_bundle, file};

use super::variables::Places;

const NPMRC: &str = "npmrc";
const BUNDLE: &str = "ca-bundle.crt";
const BUNDLE_VARIABLES: [&str; 7] = [
    "CARGO_HTTP_CAINFO",
    "CURL_CA_BUNDLE",
    "NODE_EXTRA_CA_CERTS",
    "NPM_CONFIG_CAFILE",
    "PIP_CERT",
    "REQUESTS_CA_BUNDLE",
    "SSL_CERT_FILE",
];
/// Names the bundle that the session would have had without `ca_file`.
const HOST_BUNDLE: &str = "SANDBOX_HOST_CA_BUNDLE";
/// The name of the cargo registry that replaces crates.io.
const CARGO_MIRROR: &str = "stratavore-mirror";

pub(super) fn variables(
    settings: &Settings,
    places: &Places,
    inherited: &dyn Fn(&str) -> Option<String>,
) -> BTreeMap<String, String> {
    let own = |name: &str| places.own.join(name).display().to_string();
    let mut env: BTreeMap<String, String> = BTreeMap::new();
    if settings.ca_file.is_some() {
        env.extend(BUNDLE_VARIABLES.map(|name| (name.into(), own(BUNDLE))));
        env.extend(inherited("SSL_CERT_FILE").map(|file| (HOST_BUNDLE.into(), file)));
    }
    for registry in &settings.registries {
        let secret = registry.secret.as_deref().and_then(inherited);
        let url = with_login(registry, secret.as_deref());
        match registry.kind {
            RegistryKind::Npm => env.extend([("NPM_CONFIG_USERCONFIG".into(), own(NPMRC))]),
            RegistryKind::Pypi => {
                env.extend(["PIP_INDEX_URL", "UV_DEFAULT_INDEX"].map(|name| (name.into(), url.clone())))
            }
            RegistryKind::PypiExtra => {
                for name in ["PIP_EXTRA_INDEX_URL", "UV_INDEX"] {
                    append(&mut env, name, &url);
                }
            }
            RegistryKind::Cargo => {
                let name = registry.scope.as_deref().unwrap_or(CARGO_MIRROR).to_uppercase().replace('-', "_");
                env.extend(secret.map(|token| (format!("CARGO_REGISTRIES_{name}_TOKEN"), token)));
            }
        }
        // pip ignores an index without TLS otherwise.
        if matches!(registry.kind, RegistryKind::Pypi | RegistryKind::PypiExtra)
            && let Some(address) = registry.address().filter(|address| address.scheme() == "http")
        {
            append(&mut env, "PIP_TRUSTED_HOST", address.authority());
        }
    }
    env
}

fn append(env: &mut BTreeMap<String, String>, name: &str, word: &str) {
    env.entry(name.into()).and_modify(|list| *list += &format!(" {word}")).or_insert_with(|| word.into());
}

fn with_login(registry: &Registry, secret: Option<&str>) -> String {
    // A usual token stays as it is, so that it is still recognised and hidden in output.
    const ENCODED: &percent_encoding::AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'=').remove(b'+');
    let Some(secret) = secret else { return registry.url.clone() };
    let user = utf8_percent_encode(registry.user.as_deref().unwrap_or("__token__"), ENCODED);
    registry.url.replacen("://", &format!("://{user}:{}@", utf8_percent_encode(secret.trim(), ENCODED)), 1)
}

/// The name of its secret, if the session has that. Yarn refuses a configuration with an unknown variable.
fn available_secret(registry: &Registry) -> Option<&String> {
    registry.secret.as_ref().filter(|name| std::env::var_os(name).is_some())
}

/// A warning for each secret that this process lacks.
pub(crate) fn missing_secrets(settings: &Settings) -> impl Iterator<Item = String> {
    settings.registries.iter().filter(|registry| available_secret(registry).is_none()).filter_map(
        |registry| {
            Some(format!(
                "{} gets no login until you run `stratavore secrets set {}`",
                registry.url,
                registry.secret.as_ref()?
            ))
        },
    )
}

fn npmrc(registry: &Registry) -> String {
    let url = format!("{}/", registry.url.trim_end_matches('/'));
    let scope = registry.scope.as_ref().map(|scope| format!("{scope}:")).unwrap_or_default();
    let place = url.split_once(':').map_or("", |(_, rest)| rest);
    let login = available_secret(registry).map(|secret| match &registry.user {
        Some(user) => format!("{place}:username={}\n{place}:_password=${{{secret}}}\n", json!(user)),
        None => format!("{place}:_authToken=${{{secret}}}\n"),
    });
    format!("{scope}registry={url}\n{}", login.unwrap_or_default())
}

/// Yarn 2 and later do not read npm's configuration.
fn yarnrc(registries: &[&Registry]) -> Value {
    let mut config = json!({});
    for registry in registries {
        let url = registry.url.trim_end_matches('/');
        match &registry.scope {
            Some(scope) => {
                config["npmScopes"][scope.trim_start_matches('@')]["npmRegistryServer"] = url.into()
            }
            None => config["npmRegistryServer"] = url.into(),
        }
        if let Some(secret) = available_secret(registry).filter(|_| registry.user.is_none()) {
            config["npmRegistries"][url] =
                json!({"npmAlwaysAuth": true, "npmAuthToken": format!("${{{secret}}}")});
        }
    }
    config
}

fn cargo_config(registry: &Registry, all: &[&Registry]) -> String {
    let define = |name: &str| {
        format!(
            "[registries.\"{name}\"]\nindex = \"{}\"\ncredential-provider = \"cargo:token\"\n",
            registry.url
        )
    };
    let replace = |name: &str| format!("[source.crates-io]\nreplace-with = \"{name}\"\n");
    // cargo refuses two registries with the same URL.
    let other_name =
        all.iter().filter(|other| other.url == registry.url).find_map(|other| other.scope.as_ref());
    match (&registry.scope, other_name) {
        (Some(name), _) => define(name),
        (None, Some(name)) => replace(name),
        (None, None) => define(CARGO_MIRROR) + &replace(CARGO_MIRROR),
    }
}

fn write(path: &Path, content: &str) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::write(path, content))
}

/// Writes the files that [`variables`] refers to. cargo and Yarn find theirs in the directory above the tree.
pub(crate) fn configure(settings: &Settings, places: &Places) -> io::Result<()> {
    let of_kind = |kind| Vec::from_iter(settings.registries.iter().filter(|registry| registry.kind == kind));
    let npm = of_kind(RegistryKind::Npm);
    if !npm.is_empty() {
        write(&places.tree.with_file_name(".yarnrc.yml"), &yarnrc(&npm).to_string())?;
        write(&places.own.join(NPMRC), &String::from_iter(npm.into_iter().map(npmrc)))?;
    }
    let all = of_kind(RegistryKind::Cargo);
    let cargo = String::from_iter(all.iter().map(|registry| cargo_config(registry, &all)));
    if !cargo.is_empty() {
        write(&places.tree.with_file_name(".cargo/config.toml"), &cargo)?;
    }
    let Some(name) = &settings.ca_file else { return Ok(()) };
    let read = |path: &Path| path.is_file().then(|| file::read(path).ok()?).flatten();
    let own = ca_bundle::certificates(&read(&places.tree.join(name)).unwrap_or_default());
    let of_host =
        std::env::var_os(HOST_BUNDLE).and_then(|path| read(path.as_ref())).unwrap_or_else(ca_bundle::system);
    write(&places.own.join(BUNDLE), &format!("{of_host}\n{}", own.concat()))?;
    if own.is_empty() {
        return Err(io::Error::other(format!(
            "{name:.200} (workspace.ca_file) is missing, or has no PEM certificate"
        )));
    }
    Ok(())
}
