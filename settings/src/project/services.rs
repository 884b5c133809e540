//! Reads `workspace.services` of the settings file.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Server;
use super::schema::{Amount, Either, Texts};

const EXAMPLE: &str = "write `services: {postgres: 16, redis: 7}`, `services: compose.yaml`, or `services: {file: compose.yaml, only: [db]}`";

/// The containers that run beside a session, as Compose files describe them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Services {
    pub files: Vec<String>,
    pub only: Vec<String>,
}

/// The services that run beside a session.
#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
#[expect(dead_code, reason = "it only gives the schema of the keys that `Services` and `Server` read")]
pub(super) struct Section {
    /// A PostgreSQL server in the sandbox, as its version or a map.
    #[schemars(default, with = "Either<Amount, Server>", example = &"16")]
    postgres: (),
    /// A MySQL server in the sandbox, with the keys of `postgres` except `extensions` and `init_options`.
    #[schemars(default, with = "Either<Amount, Server>", example = &"8.4")]
    mysql: (),
    /// A Redis server in the sandbox, with the keys `version`, `port`, `password` and `options`.
    #[schemars(default, with = "Either<Amount, Server>", example = &"7")]
    redis: (),
    /// A Valkey server in the sandbox, with the keys of Redis.
    #[schemars(default, with = "Either<Amount, Server>", example = &"9")]
    valkey: (),
    /// The Compose files for other services, which need Docker. A later one overrides an earlier one.
    #[schemars(default, with = "Texts", example = &"compose.yaml")]
    file: (),
    /// The services of those files to start. The default is those that `docker compose up` starts.
    #[schemars(default, with = "Texts", extend("examples" = [["db"]]))]
    only: (),
}

impl Services {
    pub(crate) fn parse(value: &Value) -> Result<Self, String> {
        let mut services = Self::default();
        if !value.is_object() {
            services.files = texts(value)?;
        }
        for (key, value) in value.as_object().into_iter().flatten() {
            match key.to_lowercase().as_str() {
                "file" | "files" => services.files.extend(texts(value)?),
                "only" => {
                    let names = texts(value)?.join(" ").replace(',', " ");
                    services.only.extend(names.split_whitespace().map(String::from));
                }
                _ => return Err(format!("services has no key {key:.60}; {EXAMPLE}")),
            }
        }
        for file in &mut services.files {
            *file = file.trim().replace('\\', "/").trim_start_matches("./").into();
            if file.is_empty() || file.starts_with('/') || file.split('/').any(|part| part == "..") {
                return Err(format!("{file:?} under services is not a relative path inside the tree"));
            }
        }
        if services.files.is_empty() {
            return Err(format!("services names no Compose file; {EXAMPLE}"));
        }
        Ok(services)
    }
}

fn texts(value: &Value) -> Result<Vec<String>, String> {
    let text_of = |item: &Value| {
        let text = item.as_str().filter(|text| !text.contains('\0')).map(String::from);
        text.ok_or_else(|| format!("{:.60} under services is no name; {EXAMPLE}", item.to_string()))
    };
    value.as_array().map_or_else(|| std::slice::from_ref(value), Vec::as_slice).iter().map(text_of).collect()
}

#[cfg(test)]
mod tests {
    use crate::project::Settings;

    #[test]
    fn services_are_read_as_people_write_them_or_the_mistake_is_named() {
        for (typed, outcome) in [
            ("services: compose.yaml", "compose.yaml / "),
            ("Services: [./a.yml, dev\\b.yml]\r\n", "a.yml dev/b.yml / "),
            ("services: {File: a.yml, only: [db, cache]}", "a.yml / db cache"),
            ("services:\n    files: a.yml\n    only: db, cache", "a.yml / db cache"),
            ("services: {db: {image: postgres}}", "has no key db; write"),
            ("services: {only: db}", "names no Compose file"),
            ("services: true", "true under services is no name"),
            ("services: ../a.yml", "inside the tree"),
            ("services: /a.yml", "inside the tree"),
        ] {
            let found = match Settings::parse(format!("workspace:\n  {typed}").as_bytes()) {
                Ok(settings) => settings
                    .services
                    .map(|all| [all.files.join(" "), all.only.join(" ")].join(" / "))
                    .unwrap(),
                Err(error) => error.to_string(),
            };
            assert!(found.contains(outcome), "{typed}: {found}");
        }
    }
}
