//! A devcontainer that Compose files describe. Its `service` becomes the session's container. The other services, its *sidecars*, run in
//! the session's Docker engine, each at a fixed address that the session's `/etc/hosts` has.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::Ipv4Addr;
use std::path::Path;

use serde::Serialize;
use serde_json::{Map, Value, json};
use stratavore_checkpoint::Services;

use super::files::{COMPOSE_MODEL, COMPOSE_TREE};
use super::variables::map_texts;
use super::{DevContainer, Files, fields, items, parse_json, texts};
use crate::egress::resolver::OWN_ADDRESS;
use crate::isolation::sandbox::{RunDir, SHOWN, WORKSPACE};

const FILE: &str = "devcontainer-compose.json";
/// Set aside for documentation by RFC 5737, so no real server is in it.
const SUBNET: &str = "192.0.2.0/24";
/// Of the session's own service, these are followed or make no difference.
const KNOWN_KEYS: &str = "image build environment env_file user volumes entrypoint command depends_on links networks network_mode \
    hostname container_name ports expose restart init tty stdin_open working_dir labels healthcheck profiles pull_policy";

#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Sidecars {
    /// A Compose file.
    model: Value,
    /// See [`Services::only`].
    only: Vec<String>,
    addresses: BTreeMap<String, Ipv4Addr>,
}

impl Sidecars {
    pub(crate) fn services(&self) -> Services {
        Services { files: vec![format!("{SHOWN}/{FILE}")], only: self.only.clone() }
    }

    pub(crate) fn names(&self) -> Vec<&str> {
        self.addresses.keys().map(String::as_str).collect()
    }

    pub(crate) fn show(&self, run: &RunDir) -> io::Result<()> {
        run.show_file(FILE, format!("{:#}", self.model))?;
        let mut hosts = std::fs::File::options().append(true).open(run.shown().join("hosts"))?;
        self.addresses.iter().try_for_each(|(name, address)| writeln!(hosts, "{address} {name}"))
    }

    /// `None` if the session's service `own` is the only one to run.
    fn new(mut model: Value, own: &str, run_services: &Value) -> Option<Self> {
        let services = model["services"].take();
        let dependencies = fields(&services[own]["depends_on"])
            .map(|(name, _)| name.as_str())
            .filter(|_| !run_services.is_null());
        let only = Vec::from_iter(
            texts(run_services).chain(dependencies).filter(|name| *name != own).map(String::from),
        );
        let names = Vec::from_iter(fields(&services).map(|(name, _)| name.as_str()));
        let owner_of = |name: &str| {
            services[name]["network_mode"]
                .as_str()
                .map_or(name, |mode| mode.trim_start_matches("service:"))
                .to_owned()
        };
        let address_of = |name: &str| {
            let at = names.iter().position(|other| *other == owner_of(name) && *other != owner_of(own))?;
            Some(Ipv4Addr::new(192, 0, 2, u8::try_from(at + 2).ok()?))
        };
        let mut addresses = BTreeMap::new();
        for name in &names {
            addresses.extend(
                aliases(name, &services[name])
                    .map(|alias| (alias.to_owned(), address_of(name).unwrap_or(OWN_ADDRESS))),
            );
        }
        let mut others = Map::new();
        for (name, service) in fields(&services).filter(|(name, _)| *name != own) {
            let mut service = service.as_object()?.clone();
            service.retain(|key, _| !["networks", "links", "ulimits"].contains(&key.as_str()));
            service.get_mut("depends_on").and_then(Value::as_object_mut).map(|names| names.remove(own));
            if owner_of(name) == owner_of(own) {
                service.retain(|key, _| !["ports", "expose", "hostname"].contains(&key.as_str()));
                service.insert("network_mode".into(), "host".into());
            } else if owner_of(name) == *name {
                let hosts = addresses.iter().map(|(alias, address)| format!("{alias}:{address}"));
                service.insert(
                    "extra_hosts".into(),
                    texts(&services[name]["extra_hosts"]).map(String::from).chain(hosts).collect(),
                );
                service.insert("networks".into(), json!({"default": {"ipv4_address": address_of(name)}}));
            }
            others.insert(name.clone(), service.into());
        }
        let has_any = !others.is_empty() && (run_services.is_null() || !only.is_empty());
        model["services"] = others.into();
        model["networks"] = json!({"default": {"ipam": {"config": [{"subnet": SUBNET}]}}});
        has_any.then_some(Self { model, only, addresses })
    }
}

fn aliases<'a>(name: &'a str, service: &'a Value) -> impl Iterator<Item = &'a str> {
    let of_networks = fields(&service["networks"]).map(|(_, network)| &network["aliases"]);
    let is_name =
        |alias: &&str| alias.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    of_networks
        .chain([&service["hostname"], &service["container_name"]])
        .flat_map(texts)
        .chain([name])
        .filter(is_name)
}

impl DevContainer {
    /// Returns the session's own service in the words of `devcontainer.json`.
    pub(super) fn read_compose(&mut self, json: &Value, files: &Files) -> Result<Value, String> {
        let model = parse_json(
            files.get(COMPOSE_MODEL).ok_or("its Compose files were not read when the session began")?,
        )?;
        let tree = self.tree.to_string_lossy();
        let model = map_texts(&model, &mut |text| {
            text.replace(COMPOSE_TREE, &tree).replace(COMPOSE_TREE.trim_end_matches("/tree"), WORKSPACE)
        });
        let name = json["service"].as_str().ok_or("it has a Compose file, and names no `service`")?;
        let service =
            model["services"].get(name).ok_or_else(|| format!("its Compose files have no service {name}"))?;
        let service = map_texts(service, &mut |text| text.replace("$$", "$"));
        let unknown = fields(&service)
            .filter(|(key, _)| !KNOWN_KEYS.split(' ').any(|known| known == *key) && !key.starts_with("x-"));
        self.left_out.extend(unknown.map(|(key, _)| format!("{key} of the service {name}")));
        let others = fields(&model["services"]).filter(|(other, _)| *other != name);
        for volume in
            others.flat_map(|(_, other)| items(&other["volumes"])).filter(|volume| volume["type"] == "volume")
        {
            let shared = volume["source"]
                .as_str()
                .filter(|source| items(&service["volumes"]).iter().any(|own| own["source"] == *source));
            self.left_out.extend(shared.map(|source| format!("sharing the volume {source} with {name}")));
        }
        // A rootless engine cannot raise them, and would not start the service.
        let limited = fields(&model["services"]).filter(|(_, other)| !other["ulimits"].is_null());
        self.left_out.extend(limited.map(|(other, _)| format!("ulimits of the service {other}")));
        self.sidecars = Sidecars::new(model, name, &json["runServices"]);

        let mut build = service["build"].clone();
        if let Some(context) = service["build"]["context"].as_str() {
            build["dockerfile"] =
                json!(Path::new(context).join(build["dockerfile"].as_str().unwrap_or("Dockerfile")));
        }
        Ok(json!({
            "image": service["image"],
            "build": build,
            "containerEnv": service["environment"],
            "containerUser": service["user"],
            "mounts": service["volumes"],
            "overrideCommand": false,
            "composeEntrypoint": service["entrypoint"],
            "composeCommand": service["command"],
        }))
    }
}
