//! Recognises the services that can run inside a sandbox, without Docker, reads their settings, and names those that do not apply there.

use std::collections::BTreeMap;

use serde_json::Value;
use stratavore_settings::project::{Engine, Server, Version};

use crate::pattern::{is_in, option_values};
use crate::render::excerpt;
use crate::server_variables::{Environment, interpolate, names_file, sort_like_alpine};
use crate::services;
use crate::tree::{entries, items, text_of};

/// The registries and mirrors of Docker's official images.
const OFFICIAL: [&str; 5] =
    ["docker.io/", "mirror.gcr.io/", "public.ecr.aws/docker/", "ghcr.io/", "library/"];
/// Each engine's images. Any other may have a schema or modules that the tests need.
const IMAGES: [(&str, Engine, Option<&str>); 6] = [
    ("postgres bitnami*/postgresql cimg/postgres circleci/postgres", Engine::Postgres, None),
    ("pgvector/pgvector ankane/pgvector", Engine::Postgres, Some("vector")),
    ("postgis/postgis", Engine::Postgres, Some("postgis")),
    ("mysql mysql/mysql-server bitnami*/mysql cimg/mysql", Engine::Mysql, None),
    ("redis bitnami*/redis cimg/redis", Engine::Redis, None),
    ("valkey/valkey valkey-io/valkey bitnami*/valkey", Engine::Valkey, None),
];

/// The keys of a service that are translated, or that only say how Compose starts, watches and connects it.
const HANDLED_KEYS: &str = "image environment command ports volumes container_name depends_on expose healthcheck hostname labels logging \
    networks profiles pull_policy restart x-*";
const REDIS_MODULES: &str = "the image's modules, so commands such as JSON.SET and FT.SEARCH are unknown";
const UNAPPLIED_MAX: usize = 40;

/// What a service has, and the server that replaces it does not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unapplied {
    pub service: String,
    /// Such as "the variable PGDATA". The values of variables can be secret, and are never included.
    pub parts: Vec<String>,
}

/// The services of a Compose file.
#[derive(Debug, Default)]
pub(crate) struct Division {
    pub(crate) servers: BTreeMap<Engine, Server>,
    pub(crate) unapplied: BTreeMap<Engine, Unapplied>,
    /// The names of those that need Docker.
    pub(crate) containers: Vec<String>,
}

struct Translation {
    engine: Engine,
    server: Server,
    unapplied: Vec<String>,
}

pub(crate) fn divide<'a>(services: impl IntoIterator<Item = (&'a String, &'a Value)>) -> Division {
    let mut division = Division::default();
    for (name, service) in services {
        let is_free = |new: &Translation| {
            let port = new.server.port(new.engine);
            division.servers.iter().all(|(other, taken)| *other != new.engine && taken.port(*other) != port)
        };
        let Some(Translation { engine, server, unapplied }) = of_service(service).filter(is_free) else {
            division.containers.push(name.clone());
            continue;
        };
        division.servers.insert(engine, server);
        let mut parts = Vec::from_iter(unapplied.iter().take(UNAPPLIED_MAX).map(|part| excerpt(part, 120)));
        parts.extend(
            (unapplied.len() > UNAPPLIED_MAX)
                .then(|| format!("and {} more", unapplied.len() - UNAPPLIED_MAX)),
        );
        if !parts.is_empty() {
            division.unapplied.insert(engine, Unapplied { service: excerpt(name, 60), parts });
        }
    }
    division
}

/// `None` if the tests surely need more than a server in the sandbox.
fn of_service(service: &Value) -> Option<Translation> {
    let reference = interpolate(service["image"].as_str()?)?;
    let image = OFFICIAL
        .iter()
        .fold(reference.split('@').next()?, |rest, prefix| rest.strip_prefix(prefix).unwrap_or(rest));
    let (name, tag) = image.split_once(':').unwrap_or((image, ""));
    let &(_, engine, extension) = IMAGES.iter().find(|(names, ..)| is_in(name, names))?;
    let mounts_files = items(&service["volumes"])
        .iter()
        .any(|volume| is_in(&volume.to_string(), "*initdb* *.conf* *.cnf* */conf.d*"));
    if mounts_files || ["build", "entrypoint", "env_file"].iter().any(|key| !service[key].is_null()) {
        return None;
    }
    let mut server = Server {
        version: version_of(name, tag),
        port: published_port(&service["ports"])?.filter(|port| *port != engine.usual_port()),
        extensions: extension.into_iter().map(String::from).collect(),
        options: options(&service["command"])?,
        ..Server::default()
    };
    let mut environment = Environment::of(&service["environment"]);
    environment.apply(name, engine, &mut server).ok()?;
    if engine == Engine::Postgres && tag.contains("alpine") {
        sort_like_alpine(&mut server);
    }
    let mut unapplied = unapplied_of_image(name, tag, engine, &server);
    unapplied.extend(reference.contains('@').then(|| "the image's digest".into()));
    // GitLab gives a job's variables to each of its services.
    let is_for_other = |name: &str| {
        services::engine(name).is_some_and(|other| Some(other) != services::engine(engine.key()))
    };
    unapplied.extend(
        environment.unused().filter(|name| !is_for_other(name)).map(|name| format!("the variable {name}")),
    );
    unapplied.extend(unapplied_keys(service));
    // The sandbox has no mapping of ports.
    let sets_port = option_values(&server.options, "-p --port").next().is_some();
    (server.is_valid() && !sets_port).then_some(Translation { engine, server, unapplied })
}

fn unapplied_of_image(name: &str, tag: &str, engine: Engine, server: &Server) -> Vec<String> {
    let mut parts = Vec::new();
    if is_in(name, "bitnami* cimg/* circleci/* mysql/*") {
        parts.push(format!("the defaults of the image {name}, where they differ from the official image's"));
    }
    let version = server.version.as_ref().map(ToString::to_string).unwrap_or_default();
    for part in
        tag.split('-').filter(|part| !["", "latest", &version].contains(&part.trim_start_matches("pg")))
    {
        parts.push(match server.extensions.first() {
            Some(extension) if part.trim_start_matches('v').starts_with(char::is_numeric) => {
                format!("version {part} of the extension {extension}")
            }
            _ if engine == Engine::Postgres && part.starts_with("alpine") => {
                format!("the image variant {part}, apart from its sorting")
            }
            _ => format!("the image variant {part}"),
        });
    }
    if name == "redis" && server.version.as_ref().is_none_or(|version| version.parts().first() >= Some(&8)) {
        parts.push(REDIS_MODULES.into());
    }
    parts
}

fn unapplied_keys(service: &Value) -> Vec<String> {
    let target = |item: &Value| text_of(item.get("target").unwrap_or(item));
    let mounts = items(&service["volumes"]).iter().map(|mount| format!("the mount {}", target(mount)));
    let ports = items(&service["ports"]).iter().skip(1).map(|port| format!("the port {}", target(port)));
    let keys = entries(service)
        .filter(|(key, _)| !is_in(key, HANDLED_KEYS))
        .map(|(key, _)| format!("the key {key}"));
    mounts.chain(ports).chain(keys).collect()
}

fn version_of(image: &str, tag: &str) -> Option<Version> {
    match image {
        "pgvector/pgvector" => tag.split('-').find_map(|part| part.strip_prefix("pg")?.parse().ok()),
        // Its tags are the extension's versions.
        "ankane/pgvector" => None,
        _ => tag.split('-').next()?.parse().ok(),
    }
}

/// The outer `None` is a port that cannot be told.
fn published_port(ports: &Value) -> Option<Option<u16>> {
    let Some(first) = items(ports).first() else { return Some(None) };
    let text =
        interpolate(&text_of(first.get("published").or_else(|| first.get("target")).unwrap_or(first)))?;
    let parts = Vec::from_iter(text.trim_end_matches("/tcp").rsplit(':'));
    parts.get(1).or_else(|| parts.first())?.parse().ok().map(Some)
}

/// The arguments of the server's program. `None` if the command is a script or names a file.
fn options(command: &Value) -> Option<Vec<String>> {
    let words = match command.as_str() {
        Some(text) => shlex::split(&interpolate(text)?)?,
        None => items(command).iter().map(|word| interpolate(&text_of(word))).collect::<Option<_>>()?,
    };
    let is_program = |word: &String| is_in(word, "postgres mysqld redis-server valkey-server");
    let options = Vec::from_iter(words.into_iter().skip_while(is_program));
    let is_plain = options.first().is_none_or(|word| word.starts_with('-')) && !names_file(&options);
    is_plain.then_some(options)
}
