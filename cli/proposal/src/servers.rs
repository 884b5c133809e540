//! Recognises the services that can run inside a sandbox, without Docker, and reads their version, login and databases.

use std::collections::BTreeMap;

use serde_json::Value;
use stratavore_settings::project::{Engine, Server, Version};

use crate::Variables;
use crate::pattern::{is_in, option_values};
use crate::tree::{items, text_of, variables};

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

/// Divides the services of a Compose file into servers, and the names of those that need Docker.
pub(crate) fn divide<'a>(
    services: impl IntoIterator<Item = (&'a String, &'a Value)>,
) -> (BTreeMap<Engine, Server>, Vec<String>) {
    let mut servers = BTreeMap::<Engine, Server>::new();
    let mut containers = Vec::new();
    for (name, service) in services {
        let is_free = |(engine, server): &(Engine, Server)| {
            servers.iter().all(|(other, taken)| other != engine && taken.port(*other) != server.port(*engine))
        };
        match of_service(service).filter(is_free) {
            Some((engine, server)) => drop(servers.insert(engine, server)),
            None => containers.push(name.clone()),
        }
    }
    (servers, containers)
}

/// `None` unless a server in the sandbox would be the same to the tests.
fn of_service(service: &Value) -> Option<(Engine, Server)> {
    let image = interpolate(service["image"].as_str()?)?;
    let image = OFFICIAL
        .iter()
        .fold(image.split('@').next()?, |rest, prefix| rest.strip_prefix(prefix).unwrap_or(rest));
    let (name, tag) = image.split_once(':').unwrap_or((image, ""));
    let &(_, engine, extension) = IMAGES.iter().find(|(names, ..)| is_in(name, names))?;
    let mounts_files = items(&service["volumes"])
        .iter()
        .any(|volume| is_in(&volume.to_string(), "*initdb* *.conf* *.cnf* */conf.d*"));
    if mounts_files || ["build", "entrypoint", "env_file"].iter().any(|key| !service[key].is_null()) {
        return None;
    }
    let env = environment(&service["environment"]);
    // The outer `None` is a value that only Compose would know.
    let get = |names: &str| match names.split(' ').find_map(|name| env.get(name)) {
        Some(value) => interpolate(value).map(|value| Some(value).filter(|value| !value.is_empty())),
        None => Some(None),
    };
    let mut server = Server {
        version: version_of(name, tag),
        port: published_port(&service["ports"])?.filter(|port| *port != engine.usual_port()),
        extensions: extension.into_iter().map(String::from).collect(),
        options: options(&service["command"])?,
        ..Server::default()
    };
    match engine {
        Engine::Postgres => {
            server.user = get("POSTGRES_USER POSTGRESQL_USERNAME")?.filter(|user| user != "postgres");
            let is_trusting = get("POSTGRES_HOST_AUTH_METHOD")?.is_some_and(|method| method == "trust");
            server.password = get("POSTGRES_PASSWORD POSTGRESQL_PASSWORD")?.filter(|_| !is_trusting);
            server.databases.extend(get("POSTGRES_DB POSTGRESQL_DATABASE")?);
        }
        Engine::Mysql => {
            server.user = get("MYSQL_USER")?.filter(|user| user != "root");
            server.password = get("MYSQL_ROOT_PASSWORD")?;
            if server.user.is_some() {
                server.root_password = std::mem::replace(&mut server.password, get("MYSQL_PASSWORD")?);
            }
            server.databases.extend(get("MYSQL_DATABASE")?);
        }
        Engine::Redis | Engine::Valkey if name.starts_with("bitnami") => {
            server.password = get("REDIS_PASSWORD VALKEY_PASSWORD")?
        }
        Engine::Redis | Engine::Valkey => {}
    }
    // The sandbox has no mapping of ports.
    let sets_port = option_values(&server.options, "-p --port").next().is_some();
    (server.is_valid() && !sets_port).then_some((engine, server))
}

fn environment(value: &Value) -> Variables {
    let Some(list) = value.as_array() else { return variables(value) };
    let pair = |item: &Value| {
        let text = text_of(item);
        // Without a value, it comes from Compose's own environment.
        text.split_once('=')
            .map_or_else(|| (text.clone(), format!("${text}")), |(name, value)| (name.into(), value.into()))
    };
    list.iter().map(pair).collect()
}

/// Takes the default of each `${NAME:-DEFAULT}`. `None` if a variable has no default.
fn interpolate(text: &str) -> Option<String> {
    let mut result = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('$') {
        let (value, after) = match after.strip_prefix('$') {
            Some(after) => ("$", after),
            None => {
                let (expression, after) = after.strip_prefix('{')?.split_once('}')?;
                (expression.split_once('-').filter(|_| !expression.contains(['$', '?']))?.1, after)
            }
        };
        result.extend([before, value]);
        rest = after;
    }
    Some(result + rest)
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
    let is_plain = options.first().is_none_or(|word| word.starts_with('-'))
        && !options.iter().any(|word| word.contains('/'));
    is_plain.then_some(options)
}
