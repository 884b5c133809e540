//! Finds a repository's devcontainer, and the services that its tests may need.

use serde_json::{Map, Value, json};

use crate::ci::Job;
use crate::tree::{Tree, entries, literal, texts};
use crate::{Destinations, destinations};

const DOCKER: &str = "@docker";
/// Where the services of a workflow are written.
const NEW_COMPOSE_FILE: &str = "compose.stratavore.yaml";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Services {
    pub file: String,
    /// The file's content, if it has yet to be written.
    pub new_content: Option<String>,
    /// Empty if all of the file's services are wanted.
    pub only: Vec<String>,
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
    let settings = Some(top.data(file)).filter(Value::is_object)?;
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
fn needs_of<'a>(services: impl Iterator<Item = &'a Value>, file: &str) -> Destinations {
    let registries = services.filter_map(|service| destinations::of_image(service["image"].as_str()?));
    registries.chain([DOCKER.into()]).map(|entry| (entry, file.into())).collect()
}

/// A service that is built here is the product itself, and one without a published port is out of the tests' reach.
pub(crate) fn of_compose_file(tree: &Tree<'_>) -> Option<Services> {
    let top = tree.top();
    let of_file = |file: String| {
        let content = top.data(&file);
        let is_wanted = |(_, service): &(&String, &Value)| {
            service["image"].is_string()
                && service["ports"].is_array()
                && service["build"].is_null()
                && service["profiles"].is_null()
        };
        let wanted = Vec::from_iter(entries(&content["services"]).filter(is_wanted));
        if wanted.is_empty() {
            tree.note(format!(
                "{file} is not used, since no service in it has a ready image and a published port"
            ));
            return None;
        }
        let is_all = wanted.len() == entries(&content["services"]).count();
        Some(Services {
            only: wanted.iter().filter(|_| !is_all).map(|(name, _)| (*name).clone()).collect(),
            destinations: needs_of(wanted.iter().map(|(_, service)| *service), &file),
            new_content: None,
            file,
        })
    };
    let purposes = [".stratavore", ".test", "-test", ".ci", "", ".dev"].into_iter();
    let stems =
        purposes.flat_map(|purpose| ["compose", "docker-compose"].map(|name| format!("{name}{purpose}")));
    let names = stems.flat_map(|stem| ["yaml", "yml"].map(|ending| format!("{stem}.{ending}")));
    let paths = names.flat_map(|name| ["", "tests/", "test/"].map(|dir| format!("{dir}{name}")));
    paths.filter(|file| top.uses(file)).find_map(of_file)
}

/// Writes the services of a workflow's job as a Compose file.
pub(crate) fn of_job(tree: &Tree<'_>, job: &Job) -> Option<Services> {
    let mut services = Map::new();
    for (name, described) in &job.services {
        match to_compose(described) {
            Some(service) => drop(services.insert(name.clone(), service)),
            None => tree.note(format!(
                "the service {name} of {} is left out, since it needs variables of CI or publishes no port",
                job.file
            )),
        }
    }
    if services.is_empty() || tree.top().has(NEW_COMPOSE_FILE) {
        return None;
    }
    Some(Services {
        file: NEW_COMPOSE_FILE.into(),
        only: Vec::new(),
        destinations: needs_of(services.values(), &job.file),
        new_content: Some(serde_saphyr::to_string(&json!({"services": services})).ok()?),
    })
}

fn to_compose(service: &Value) -> Option<Value> {
    let publish = |port: &Value| {
        let port = literal(port)?;
        Some(if port.contains(':') { port } else { format!("{}:{port}", port.trim_end_matches("/tcp")) })
    };
    let ports: Vec<String> = service["ports"].as_array()?.iter().map(publish).collect::<Option<_>>()?;
    let mut converted = json!({"image": literal(&service["image"])?, "ports": ports});
    for (name, value) in entries(&service["env"]) {
        converted["environment"][name] = literal(value)?.into();
    }
    let options = service["options"].as_str().unwrap_or_default().replace("--health-cmd=", "--health-cmd ");
    if let Some(test) = shlex::split(&options)?.iter().skip_while(|word| *word != "--health-cmd").nth(1) {
        converted["healthcheck"] = json!({"test": test.replace('$', "$$"), "interval": "1s", "retries": 120});
    }
    Some(converted)
}
