//! The database servers under `workspace.services`, which run inside a session's sandbox without Docker.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Version;
use super::schema::{Amount, Texts, keys_of};
use crate::yaml::Leaf;

/// PostgreSQL cuts a longer name.
const NAME_BYTES_MAX: usize = 63;
const ITEMS_MAX: usize = 32;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Engine {
    Postgres,
    Mysql,
    Redis,
    Valkey,
}

impl Engine {
    pub const ALL: [Self; 4] = [Self::Postgres, Self::Mysql, Self::Redis, Self::Valkey];

    #[must_use]
    pub const fn key(self) -> &'static str {
        match self {
            Self::Postgres => "postgres",
            Self::Mysql => "mysql",
            Self::Redis => "redis",
            Self::Valkey => "valkey",
        }
    }

    #[must_use]
    pub fn from_key(key: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|engine| engine.key() == key)
            .or_else(|| (key == "postgresql").then_some(Self::Postgres))
    }

    #[must_use]
    pub const fn usual_port(self) -> u16 {
        match self {
            Self::Postgres => 5432,
            Self::Mysql => 3306,
            Self::Redis | Self::Valkey => 6379,
        }
    }

    /// The release series of a version, such as 16 for PostgreSQL 16.4 and 8.0 for MySQL 8.0.36.
    #[must_use]
    pub fn series(self, version: &Version) -> Version {
        version.prefix(if self == Self::Postgres { 1 } else { 2 })
    }

    /// The keys that mean nothing to it.
    const fn unused_keys(self) -> &'static [&'static str] {
        match self {
            Self::Postgres => &["root_password"],
            Self::Mysql => &["extensions", "init_options"],
            Self::Redis | Self::Valkey => {
                &["user", "database", "databases", "root_password", "extensions", "init_options", "time_zone"]
            }
        }
    }
}

impl fmt::Display for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Postgres => "PostgreSQL",
            Self::Mysql => "MySQL",
            Self::Redis => "Redis",
            Self::Valkey => "Valkey",
        })
    }
}

/// A server that runs inside the sandbox.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(deny_unknown_fields)]
pub struct Server {
    /// The version or its beginning. The default is the newest.
    #[schemars(with = "Amount", example = &"16")]
    pub version: Option<Version>,
    /// The port on `localhost`. The default is the server's usual port.
    #[schemars(with = "u16", range(min = 1024), example = 5433)]
    pub port: Option<u16>,
    /// A user with all privileges. The default is `postgres` for PostgreSQL and `root` for MySQL.
    #[schemars(example = &"app")]
    pub user: Option<String>,
    /// The password of that user, or of Redis and Valkey. Without one, no password is needed.
    #[schemars(with = "Amount", example = &"test")]
    pub password: Option<String>,
    /// For MySQL, the password of `root` if `user` is someone else.
    #[schemars(with = "Amount", example = &"root")]
    pub root_password: Option<String>,
    /// The databases to create. For PostgreSQL, the default is one with the user's name.
    #[schemars(rename = "database", with = "Texts", example = &"app_test")]
    pub databases: Vec<String>,
    /// The PostgreSQL extensions that must be available. `vector` and `postgis` are installed too.
    #[schemars(with = "Texts", extend("examples" = [["vector"]]))]
    pub extensions: Vec<String>,
    /// Further arguments for the server's command line.
    #[schemars(with = "Texts", extend("examples" = [["-c", "max_connections=200"]]))]
    pub options: Vec<String>,
    /// For PostgreSQL, further arguments for `initdb`, like the image's `POSTGRES_INITDB_ARGS`.
    #[schemars(with = "Texts", extend("examples" = [["--lc-collate=C"]]))]
    pub init_options: Vec<String>,
    /// The server's time zone, like the image's `TZ`. The default is UTC.
    #[schemars(example = &"Europe/Berlin")]
    pub time_zone: Option<String>,
}

impl Server {
    #[must_use]
    pub fn port(&self, engine: Engine) -> u16 {
        self.port.unwrap_or_else(|| engine.usual_port())
    }

    /// `None` for a server without users.
    #[must_use]
    pub fn user(&self, engine: Engine) -> Option<&str> {
        let default = match engine {
            Engine::Postgres => Some("postgres"),
            Engine::Mysql => Some("root"),
            Engine::Redis | Engine::Valkey => None,
        };
        self.user.as_deref().or(default)
    }

    /// All databases that exist for the application.
    #[must_use]
    pub fn databases(&self, engine: Engine) -> Vec<&str> {
        let default = self.user(engine).filter(|_| engine == Engine::Postgres && self.databases.is_empty());
        self.databases.iter().map(String::as_str).chain(default).collect()
    }

    /// Whether a file with these values would be read back.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let mut names =
            self.user.iter().chain(&self.databases).chain(&self.extensions).chain(&self.time_zone);
        let mut values =
            self.password.iter().chain(&self.root_password).chain(&self.options).chain(&self.init_options);
        names.all(|name| is_name(name))
            && values.all(|value| is_value(value))
            && self.options.len() <= ITEMS_MAX
            && self.init_options.len() <= ITEMS_MAX
            && self.port.is_none_or(|port| port >= 1024)
    }

    /// Applies one key. Without a `key`, the value is that of the server itself, as in `redis: 7`.
    pub(super) fn take(&mut self, engine: Engine, key: Option<&str>, leaf: &Leaf) -> Result<(), String> {
        let path = format!("services.{}.{}", engine.key(), key.unwrap_or("version"));
        let text = || leaf.text().map(|text| text.filter(|text| !text.is_empty()));
        let list = || match leaf.texts()? {
            all if all.len() > ITEMS_MAX => Err(format!("{path} has more than {ITEMS_MAX} entries")),
            all => Ok(all),
        };
        match key {
            Some(key) if engine.unused_keys().contains(&key) => {
                return Err(format!("{path} has no effect for {engine}; remove it"));
            }
            None | Some("version") => {
                let is_number =
                    |text: &String| !["latest", "true"].contains(&text.trim().to_lowercase().as_str());
                let parse = |text: String| {
                    text.parse()
                        .map_err(|_| format!("{path} cannot be \"{text:.60}\"; write a version such as 16"))
                };
                self.version = text()?.filter(is_number).map(parse).transpose()?;
            }
            Some("port") => {
                let parse = |text: String| {
                    let port = text.trim().parse().ok().filter(|port| *port >= 1024);
                    port.ok_or_else(|| {
                        format!("{path} cannot be \"{text:.60}\"; write a number from 1024 to 65535")
                    })
                };
                self.port = text()?.map(parse).transpose()?;
            }
            Some("user") => self.user = text()?,
            Some("password") => self.password = text()?,
            Some("root_password") => self.root_password = text()?,
            Some("database" | "databases") => self.databases = list()?,
            Some("extensions") => self.extensions = list()?,
            Some("options") => self.options = list()?,
            Some("init_options") => self.init_options = list()?,
            Some("time_zone") => self.time_zone = text()?,
            Some(key) => {
                return Err(format!(
                    "services.{} has no key {key:.60}, only {}",
                    engine.key(),
                    keys_of::<Self>()
                ));
            }
        }
        if self.is_valid() { Ok(()) } else { Err(format!("{path} is empty, too long or has a line break")) }
    }
}

fn is_value(text: &str) -> bool {
    !text.is_empty()
        && text.len() <= 256
        && !text.contains(|c: char| c.is_control() || "\u{2028}\u{2029}\u{feff}\u{fffe}\u{ffff}".contains(c))
}

fn is_name(text: &str) -> bool {
    is_value(text) && text.len() <= NAME_BYTES_MAX
}

#[cfg(test)]
mod tests {
    use crate::project::Settings;

    #[test]
    fn servers_are_read_as_people_write_them_or_the_mistake_is_named() {
        for (typed, outcome) in [
            (
                "{postgres: 16, redis: }",
                "PostgreSQL 16 5432 postgres [\"postgres\"] None; Redis - 6379 - [] None",
            ),
            ("{mysql: 8.0}", "MySQL 8.0 3306 root [] None"),
            (
                "{PostgreSQL: {Version: '9.6', user: app, password: 0123}}",
                "9.6 5432 app [\"app\"] Some(\"0123\")",
            ),
            (
                "\r\n    valkey: latest\r\n    postgres:\r\n      port: 5433\r\n      database: [a, b]\r\n",
                "5433 postgres [\"a\", \"b\"]",
            ),
            ("{postgres: {}, file: compose.yaml}", "PostgreSQL - 5432"),
            ("{postgres: 16-alpine}", "write a version such as 16"),
            ("{postgres: false}", "write a version such as 16"),
            ("{postgres: {image: postgres}}", "services.postgres has no key image, only "),
            ("{postgres: {port: 80}}", "from 1024 to 65535"),
            (
                "{postgres: {user: \"a\\nb\"}}",
                "services.postgres.user is empty, too long or has a line break",
            ),
            ("{redis: {database: a}}", "has no effect for Redis"),
            ("{redis: {time_zone: UTC}}", "has no effect for Redis"),
            ("{mysql: {init_options: [-k]}}", "has no effect for MySQL"),
            ("{mongo: 7}", "has no key mongo"),
        ] {
            let describe = |(&engine, server): (_, &super::Server)| {
                let version = server.version.as_ref().map_or_else(|| "-".into(), ToString::to_string);
                let user = server.user(engine).unwrap_or("-");
                format!(
                    "{engine} {version} {} {user} {:?} {:?}",
                    server.port(engine),
                    server.databases(engine),
                    server.password
                )
            };
            let found = match Settings::parse(format!("workspace:\n  services: {typed}").as_bytes()) {
                Ok(settings) => Vec::from_iter(settings.servers.iter().map(describe)).join("; "),
                Err(error) => error.to_string(),
            };
            assert!(found.contains(outcome), "{typed}: {found}");
        }
    }
}
