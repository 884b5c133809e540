//! Installs the database servers of `workspace.services` from conda-forge, as a part of the environment. [`Servers`] runs them.
//! All of this happens inside the sandbox, with the session's rights and destinations.

mod commands;
mod mysql;
mod postgres;
mod running;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use stratavore_settings::project::{Engine, Requirement, Server, Version};

pub(crate) use self::running::{Failure, Servers};
use super::command::SetupFailure;
use super::tools::{InstallError, Store};
use super::variables::Places;

/// Has each server's data and log. It is outside of the working tree, and ends with the sandbox.
pub(crate) const DATA_DIR: &str = "/var/tmp/services";
/// The extensions that PostgreSQL does not include, each with its package.
const EXTENSIONS: [(&str, &str); 2] = [("vector", "pgvector"), ("postgis", "postgis")];
/// MySQL's named time zones are made from these packages.
const TIME_ZONES: [&str; 2] = ["tzdata", "tzcode"];
const REDIS_MODULES_NOTE: &str = "Redis runs without the modules of its Docker image, because conda-forge does not have them, so \
    commands such as JSON.SET, FT.SEARCH, TS.ADD and BF.ADD are unknown; if the tests need them, start Redis from a Compose file";

/// What has to be installed for a server. Its login and port are not part of the environment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Packages {
    engine: Engine,
    version: Option<Version>,
    /// Further packages.
    extensions: Vec<String>,
}

/// What a tree has got for a server.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Installed {
    wanted: Packages,
    version: Version,
}

impl Installed {
    fn read(home: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(home.with_extension("json")).ok()?).ok()
    }

    /// Such as "PostgreSQL 16.4".
    pub(crate) fn name(&self) -> String {
        format!("{} {}", self.wanted.engine, self.version)
    }

    /// Names the version if it is a substitute.
    pub(crate) fn warning(&self) -> Option<String> {
        let wanted = self
            .wanted
            .version
            .clone()
            .filter(|wanted| !Requirement::from(wanted.clone()).matches(&self.version))?;
        let extensions =
            self.wanted.extensions.iter().filter(|package| !TIME_ZONES.contains(&package.as_str()));
        let with = String::from_iter(extensions.map(|package| format!(" with {package}")));
        Some(format!(
            "conda-forge has no {} {wanted}{with}, so {} is used instead",
            self.wanted.engine,
            self.name()
        ))
    }
}

impl Packages {
    fn of(engine: Engine, server: &Server) -> Self {
        let is_wanted =
            |name: &str| server.extensions.iter().any(|wanted| wanted.split('_').next() == Some(name));
        let extensions = EXTENSIONS.iter().filter(|(name, _)| is_wanted(name)).map(|(_, package)| *package);
        let time_zones = TIME_ZONES.into_iter().filter(|_| engine == Engine::Mysql);
        Self {
            engine,
            version: server.version.clone(),
            extensions: commands::words(extensions.chain(time_zones)),
        }
    }

    /// The server's own package comes first.
    const fn names(&self) -> &'static [&'static str] {
        match self.engine {
            Engine::Postgres => &["postgresql"],
            Engine::Mysql => &["mysql-server", "mysql-client"],
            Engine::Redis => &["redis-server"],
            Engine::Valkey => &["valkey-server"],
        }
    }

    /// The versions to try, the nearest first. `None` is the newest.
    fn candidates(&self) -> Vec<Option<Version>> {
        let Some(wanted) = &self.version else { return vec![None] };
        // For an older series, the oldest that is still built is nearer than the newest.
        let oldest = match self.engine {
            Engine::Postgres => "13",
            Engine::Mysql => "8.0",
            Engine::Redis => "6",
            Engine::Valkey => "8",
        };
        let major = wanted.parts().first().and_then(|major| major.to_string().parse().ok());
        let oldest = oldest.parse().ok().filter(|oldest| oldest > wanted);
        let near = [Some(wanted.clone()), Some(self.engine.series(wanted)), major, oldest];
        let mut all = Vec::from_iter(near.into_iter().filter(Option::is_some).chain([None]));
        all.dedup();
        all
    }

    fn install_version(&self, version: Option<&Version>, store: &Store) -> Result<PathBuf, InstallError> {
        let pin = version.map(|version| format!("={version}")).unwrap_or_default();
        let specs =
            self.names().iter().map(|name| format!("{name}{pin}")).chain(self.extensions.iter().cloned());
        let label = version.map_or_else(|| "latest".into(), ToString::to_string);
        let name = [vec![self.engine.key().to_owned(), label], self.extensions.clone()].concat().join("-");
        store.install_packages(&name, &Vec::from_iter(specs))
    }

    /// An outage is no reason for another version.
    fn install(&self, store: &Store) -> Result<PathBuf, InstallError> {
        let mut first_error = None;
        for version in self.candidates() {
            match self.install_version(version.as_ref(), store) {
                Err(error @ InstallError::Failed { .. }) => first_error = first_error.or(Some(error)),
                other => return other,
            }
        }
        Err(first_error.unwrap_or(InstallError::NoMatch))
    }

    /// conda records each package in a file named `NAME-VERSION-BUILD.json`.
    fn version_in(&self, dir: &Path) -> Option<Version> {
        let prefix = format!("{}-", self.names().first()?);
        let mut records = dir.join("conda-meta").read_dir().ok()?.flatten();
        records.find_map(|entry| {
            entry.file_name().to_str()?.strip_prefix(&prefix)?.split('-').next()?.parse().ok()
        })
    }
}

pub(super) fn packages_of(wanted: &BTreeMap<Engine, Server>) -> Vec<Packages> {
    wanted.iter().map(|(engine, server)| Packages::of(*engine, server)).collect()
}

/// A link to the server's installation.
pub(super) fn home(engine: Engine, places: &Places) -> PathBuf {
    places.own.join(engine.key())
}

/// Does nothing for a server that the tree already has. `secrets` are hidden in an installer's error.
pub(crate) fn install(
    wanted: &BTreeMap<Engine, Server>,
    places: &Places,
    timeout: Duration,
    secrets: &[String],
) -> Result<Vec<Installed>, SetupFailure> {
    let store = Store::new(places, timeout, secrets);
    let install = |packages: Packages| {
        let engine = packages.engine;
        provide(packages, places, &store).map_err(|error| {
            // The setup is retried if its output ends with a failed download.
            let output = match &error {
                InstallError::Download { line, .. } => line.clone(),
                _ => String::new(),
            };
            SetupFailure { output, ..SetupFailure::new(format!("{engine} cannot be installed: {error}")) }
        })
    };
    packages_of(wanted).into_iter().map(install).collect()
}

fn provide(wanted: Packages, places: &Places, store: &Store) -> Result<Installed, InstallError> {
    let link = home(wanted.engine, places);
    if let Some(installed) =
        Installed::read(&link).filter(|installed| installed.wanted == wanted && link.exists())
    {
        return Ok(installed);
    }
    let dir = wanted.install(store)?;
    let version = wanted.version_in(&dir).ok_or(InstallError::NoMatch)?;
    fs::create_dir_all(places.own.join("bin"))?;
    replace_link(&dir, &link)?;
    // An installation has other programs too, such as its own `openssl`.
    for client in commands::clients(wanted.engine) {
        replace_link(&link.join("bin").join(client), &places.own.join("bin").join(client))?;
    }
    let installed = Installed { wanted, version };
    fs::write(link.with_extension("json"), serde_json::to_vec(&installed).map_err(io::Error::other)?)?;
    Ok(installed)
}

fn replace_link(target: &Path, link: &Path) -> io::Result<()> {
    fs::remove_file(link).ok();
    symlink(target, link)
}

/// What the installation at `home` lacks for this server, compared with its Docker image.
fn shortfalls(engine: Engine, server: &Server, home: &Path) -> Vec<String> {
    let mut notes = Vec::new();
    if engine == Engine::Redis
        && Installed::read(home).is_some_and(|installed| installed.version.parts().first() >= Some(&8))
        && !server.options.iter().any(|option| option == "--loadmodule")
    {
        notes.push(REDIS_MODULES_NOTE.into());
    }
    let zones = home.join(commands::ZONEINFO);
    // One with a number, such as `CST-8`, needs no file.
    if let Some(zone) = server.time_zone.as_ref().filter(|zone| !zone.contains(char::is_numeric))
        && zones.exists()
        && !zones.join(zone).is_file()
    {
        notes.push(format!(
            "{engine} knows no time zone {zone}, so it uses UTC; write one such as Europe/Berlin"
        ));
    }
    notes
}

/// Tells the model about a server.
pub(crate) fn describe(engine: Engine, server: &Server) -> String {
    let mut facts = vec![format!("{engine} on localhost:{}", server.port(engine))];
    facts.extend(server.user(engine).map(|user| format!("user {user}")));
    facts.extend(server.password.iter().map(|password| format!("password {password}")));
    facts.extend(server.databases(engine).iter().map(|name| format!("database {name}")));
    facts.extend(commands::clients(engine).next().map(|client| format!("client `{client}`")));
    facts.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_installation_of_mysql_without_time_zones_is_not_reused() {
        let earlier: Packages =
            serde_json::from_str(r#"{"engine": "mysql", "version": null, "extensions": []}"#).unwrap();
        assert_ne!(earlier, Packages::of(Engine::Mysql, &Server::default()));
    }

    #[test]
    fn the_nearest_versions_are_tried_first_and_a_substitute_is_named() {
        for (engine, wanted, tried, got, is_substitute) in [
            (Engine::Postgres, "16", "16 latest", "16.4", false),
            (Engine::Postgres, "16.99", "16.99 16 latest", "16.4", true),
            (Engine::Postgres, "8.4", "8.4 8 13 latest", "13.2", true),
            (Engine::Mysql, "5.7.44", "5.7.44 5.7 5 8.0 latest", "8.0.33", true),
            (Engine::Redis, "7.1", "7.1 7 latest", "7.4.0", true),
            (Engine::Valkey, "", "latest", "9.0.3", false),
        ] {
            let wanted = Packages::of(engine, &Server { version: wanted.parse().ok(), ..Server::default() });
            let label = |version: Option<Version>| {
                version.map_or_else(|| "latest".into(), |version| version.to_string())
            };
            assert_eq!(Vec::from_iter(wanted.candidates().into_iter().map(label)).join(" "), tried);
            let warning = Installed { wanted, version: got.parse().unwrap() }.warning();
            assert_eq!(warning.is_some_and(|text| text.contains(got)), is_substitute, "{tried}");
        }
    }
}
