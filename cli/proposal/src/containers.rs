//! Finds a repository's devcontainer, and the services that its tests may need.

use std::collections::BTreeMap;

use serde_json::Value;
use stratavore_settings::project::{self, Engine, Server};

use crate::pattern::{file_name, mentions, option_values};
use crate::servers::{Division, Unapplied};
use crate::tree::{Dir, Tree, entries, items, merge, resolve_path, text_of, texts};
use crate::{Destinations, destinations, dotenv, servers, services};

const DOCKER: &str = "@docker";
/// Words in the names of services and images that support an application, beside the well-known servers.
const SUPPORTING: &str = "db database cache queue broker mailhog mailpit mailcatcher maildev smtp *ldap \
    kafka zookeeper nats localstack solr";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Services {
    pub file: String,
    /// Further files, which are merged into the first.
    pub overrides: Vec<String>,
    /// The file's content, if it has yet to be written.
    pub new_content: Option<String>,
    /// Empty if all of the file's services are wanted.
    pub only: Vec<String>,
    /// The same services as far as they can run inside a sandbox, and the names of the others.
    pub servers: BTreeMap<Engine, Server>,
    pub containers: Vec<String>,
    pub unapplied: BTreeMap<Engine, Unapplied>,
    pub destinations: Destinations,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Devcontainer {
    pub file: String,
    pub destinations: Destinations,
}

pub(crate) fn devcontainer(tree: &Tree<'_>) -> Option<Devcontainer> {
    let top = tree.top();
    let nested = top.files().filter(|path| {
        path.starts_with(".devcontainer/")
            && path.ends_with("/devcontainer.json")
            && path.matches('/').count() == 2
    });
    let file = [".devcontainer/devcontainer.json", ".devcontainer.json"]
        .into_iter()
        .chain(nested)
        .find(|file| top.uses(file))?;
    let settings = Some(top.data(file)).filter(|settings| settings.is_object())?;
    let mut destinations = Destinations::new();
    for (feature, _) in entries(&settings["features"]) {
        let entry = if feature.contains("/docker-") { DOCKER } else { "@github" };
        destinations.insert(entry.into(), file.into());
    }
    let dir = file.rsplit_once('/').map(|(dir, _)| dir);
    for compose in texts(&settings["dockerComposeFile"]) {
        let path = match (dir, compose.strip_prefix("../")) {
            (Some(dir), None) => format!("{dir}/{}", compose.trim_start_matches("./")),
            (_, outside) => outside.unwrap_or(compose).into(),
        };
        let content = top.data(&path);
        let others = entries(&content["services"]).filter(|(name, _)| settings["service"] != **name);
        destinations.extend(needs_of(others.map(|(_, service)| service), &path));
    }
    Some(Devcontainer { file: file.into(), destinations })
}

/// An engine, and the registries of these services' images.
pub(crate) fn needs_of<'a>(services: impl Iterator<Item = &'a Value>, file: &str) -> Destinations {
    let registries = services.filter_map(|service| destinations::of_image(service["image"].as_str()?));
    registries.chain([DOCKER.into()]).map(|entry| (entry, file.into())).collect()
}

/// What the services of a project file need, given the contents of their Compose files.
#[must_use]
pub fn needs_of_compose(services: &project::Services, contents: &[String]) -> Destinations {
    let mut all = Value::Null;
    for content in contents {
        merge(&mut all, &crate::yaml_value(content).unwrap_or_default()["services"]);
    }
    let is_started = |(name, service): &(&String, &Value)| match services.only[..] {
        [] => service["profiles"].is_null(),
        _ => services.only.contains(name),
    };
    needs_of(entries(&all).filter(is_started).map(|(_, service)| service), &services.files.join(", "))
}

/// The file with the override that Compose would add to it.
fn with_override(top: Dir<'_>, file: String) -> Vec<String> {
    let stem = file.rsplit_once('.').map_or(file.as_str(), |(stem, _)| stem);
    let found = ["yaml", "yml"]
        .map(|ending| format!("{stem}.override.{ending}"))
        .into_iter()
        .find(|name| top.has(name));
    [file].into_iter().chain(found).collect()
}

fn merged_services(top: Dir<'_>, files: &[String]) -> Value {
    let mut all = Value::Null;
    files.iter().filter(|file| top.uses(file)).for_each(|file| merge(&mut all, &top.data(file)["services"]));
    all
}

/// Anything else is taken for the product itself, whose published image is not the code under test.
fn is_supporting(name: &str, service: &Value) -> bool {
    let image = text_of(&service["image"]);
    let image = file_name(&image).split(':').next().unwrap_or_default();
    let is_known = services::engine(image).is_some() || mentions(&format!("{name} {image}"), SUPPORTING);
    is_known
        && !image.is_empty()
        && service["build"].is_null()
        && !mentions(image, "express exporter commander backup adminer")
}

fn select(top: Dir<'_>, files: &[String], all: &Value, wanted: &[(&String, &Value)]) -> Option<Services> {
    let (file, overrides) = files.split_first().filter(|_| !wanted.is_empty())?;
    let is_all = wanted.len() == entries(all).count();
    let variables = dotenv::parse(&top.text(&resolve_path(file, "../.env")?));
    let filled =
        Vec::from_iter(wanted.iter().map(|(name, service)| (*name, dotenv::fill_in(service, &variables))));
    let Division { servers, unapplied, containers } =
        servers::divide(filled.iter().map(|(name, service)| (*name, service)));
    Some(Services {
        servers,
        containers,
        unapplied,
        file: file.clone(),
        overrides: overrides.into(),
        only: wanted.iter().filter(|_| !is_all).map(|(name, _)| (*name).clone()).collect(),
        destinations: needs_of(wanted.iter().map(|(_, service)| *service), file),
        new_content: None,
    })
}

/// The services of CI's `docker compose up`, unless it starts the product too.
pub(crate) fn of_compose_command(dir: Dir<'_>, words: &[String]) -> Option<Services> {
    let top = dir.tree.top();
    let mut files = Vec::from_iter(
        option_values(words, "-f --file")
            .filter_map(|file| resolve_path(dir.path, file))
            .filter(|file| top.has(file)),
    );
    if files.is_empty() {
        let names = ["compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml"];
        files = with_override(
            top,
            [dir, top].iter().flat_map(|dir| names.map(|name| dir.join(name))).find(|file| top.has(file))?,
        );
    }
    let all = merged_services(top, &files);
    let mut wanted = Vec::from_iter(entries(&all).filter(|(name, _)| words.contains(name)));
    if wanted.is_empty() {
        wanted.extend(entries(&all).filter(|(_, service)| service["profiles"].is_null()));
    }
    let is_ready = wanted.iter().all(|(_, service)| service["build"].is_null())
        && (mentions(&files[0], "test tests ci")
            || wanted.iter().any(|(name, service)| is_supporting(name, service)));
    select(top, &files, &all, &wanted).filter(|_| is_ready)
}

/// For tests that CI does not describe. A service without a published port is out of their reach.
pub(crate) fn of_compose_file(tree: &Tree<'_>) -> Option<Services> {
    let top = tree.top();
    let of_file = |file: String| {
        let dir = file.rsplit_once('/').map_or("", |(dir, _)| dir);
        let files = with_override(top, file.clone());
        let all = merged_services(top, &files);
        let is_wanted = |(name, service): &(&String, &Value)| {
            (is_supporting(name, service)
                || mentions(&file, "stratavore test tests ci") && service["build"].is_null())
                && !items(&service["ports"]).is_empty()
                && service["profiles"].is_null()
                && texts(&service["env_file"])
                    .all(|name| resolve_path(dir, name).is_some_and(|path| top.has(&path)))
        };
        let found = select(top, &files, &all, &Vec::from_iter(entries(&all).filter(is_wanted)));
        if found.is_none() {
            tree.note(format!(
                "{file} is not used, since it has no ready database or similar service with a published port"
            ));
        }
        found
    };
    let purposes = [".stratavore", ".test", "-test", ".ci", "", ".dev"].into_iter();
    let stems =
        purposes.flat_map(|purpose| ["compose", "docker-compose"].map(|name| format!("{name}{purpose}")));
    let names = stems.flat_map(|stem| ["yaml", "yml"].map(|ending| format!("{stem}.{ending}")));
    let paths = names.flat_map(|name| ["", "tests/", "test/"].map(|dir| format!("{dir}{name}")));
    paths.filter(|file| top.uses(file)).find_map(of_file)
}
