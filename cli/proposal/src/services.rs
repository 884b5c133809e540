//! Turns the services of CI jobs into a Compose file.

use serde_json::{Map, Value, json};

use crate::ci::unresolved;
use crate::containers::{Services, needs_of};
use crate::pattern::{file_name, is_in, mentions, option_values, skip_options};
use crate::servers::Division;
use crate::tree::{Tree, entries, items, text_of, variables};
use crate::{Omission, Reason, Variables, servers, shell};

/// The one that `init` writes.
pub const COMPOSE_FILE: &str = "compose.stratavore.yaml";

/// Each well-known server: the words in its images' names, its port and its health check.
const ENGINES: [(&str, u16, Option<&str>); 12] = [
    ("postgres postgres* postgis pg pgsql psql pgvector timescaledb", 5432, Some("pg_isready -h 127.0.0.1")),
    ("mysql mysql* percona", 3306, Some("mysqladmin ping -h 127.0.0.1")),
    ("mariadb", 3306, Some("mariadb-admin ping -h 127.0.0.1")),
    ("redis valkey", 6379, None),
    ("mongo mongodb", 27017, None),
    ("memcached", 11211, None),
    ("rabbitmq", 5672, None),
    ("elasticsearch opensearch", 9200, None),
    ("minio", 9000, None),
    ("clickhouse", 8123, None),
    ("meilisearch", 7700, None),
    ("mssql", 1433, None),
];

/// The options of `docker run` that are translated, or that only say how it starts, watches and connects the container.
const HANDLED_OPTIONS: &str = "-p --publish -e --env --name --network --health-* -d --detach --rm --restart";
/// The usual options of `docker run` that take the next word.
const OPTIONS_WITH_VALUE: &str = "-p --publish -e --env --env-file --name -v --volume --mount --tmpfs --shm-size --network --restart \
    --platform -u --user --ulimit --entrypoint --health-*";

/// The well-known server that a text names.
pub(crate) fn engine(text: &str) -> Option<&'static str> {
    ENGINES.iter().find(|(words, ..)| mentions(text, words))?.0.split(' ').next()
}

/// The well-known server to which a connection failed in this output of tests, and its port. `provided` are the ports that had a server.
#[must_use]
pub fn unreachable_in(output: &str, provided: &[u16]) -> Option<(&'static str, u16)> {
    const REFUSALS: [&str; 7] = [
        "econnrefused",
        "connection refused",
        "could not connect",
        "can't connect",
        "can't reach database",
        "connect call failed",
        "connection to server",
    ];
    let text = output.to_lowercase();
    let mut refusals = text.lines().filter(|line| REFUSALS.iter().any(|words| line.contains(words)));
    refusals.find_map(|line| {
        let numbers = Vec::from_iter(line.split(|c: char| !c.is_ascii_digit()));
        let is_named = |(_, port, _): &&(&str, u16, _)| {
            numbers.contains(&port.to_string().as_str()) || (*port == 3306 && line.contains("mysql server"))
        };
        let (words, port, _) =
            ENGINES.iter().find(is_named).filter(|(_, port, _)| !provided.contains(port))?;
        Some((words.split(' ').next()?, *port))
    })
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Service {
    /// Also its host name in CI.
    name: String,
    pub(crate) image: String,
    ports: Vec<String>,
    variables: Variables,
    health_check: Option<String>,
    command: Vec<String>,
    /// Such as "the option --tmpfs".
    untranslated: Vec<String>,
}

impl Service {
    /// An empty image is how a workflow turns a service off.
    pub(crate) fn of_workflow(name: &str, service: &Value) -> Option<Self> {
        let options = shlex::split(&text_of(&service["options"])).unwrap_or_default();
        let mut found = Self::of_options(&options);
        found.name = name.into();
        found.image =
            service.get("image").unwrap_or(service).as_str().filter(|image| !image.is_empty())?.into();
        found.ports.extend(items(&service["ports"]).iter().map(text_of));
        found.variables.extend(variables(&service["env"]));
        found.untranslated.extend(other_keys(service, "image env ports options"));
        Some(found)
    }

    pub(crate) fn of_gitlab(image: &str, service: &Value, of_job: &Variables) -> Self {
        // A variable in front of the name is GitLab's proxy for Docker Hub.
        let image =
            image.split_once('/').filter(|(first, _)| first.starts_with('$')).map_or(image, |(_, rest)| rest);
        let name =
            service["alias"].as_str().unwrap_or(image).split([':', ',', ' ']).next().unwrap_or_default();
        let mut all = of_job.clone();
        all.retain(|name, _| {
            engine(name).is_some() && !name.ends_with("_HOST") || is_in(name, "TZ LANG LC_* PGDATA PGPORT")
        });
        all.extend(variables(&service["variables"]));
        let command = items(&service["command"]).iter().map(text_of).collect();
        let untranslated = other_keys(service, "name alias variables command");
        Self {
            name: name.replace('/', "-"),
            image: image.into(),
            variables: all,
            command,
            untranslated,
            ..Self::default()
        }
    }

    /// From the arguments of a `docker run` that starts a well-known server.
    pub(crate) fn of_docker_run(arguments: &[String]) -> Option<Self> {
        let rest = skip_options(arguments, OPTIONS_WITH_VALUE);
        let (image, command) = rest.split_first()?;
        Some(Self {
            name: engine(file_name(image))?.into(),
            image: image.clone(),
            command: command.into(),
            ..Self::of_options(&arguments[..arguments.len() - rest.len()])
        })
    }

    /// A server that is preinstalled on GitHub's runners, from the command that starts it.
    pub(crate) fn of_runner(command: &str) -> Option<Self> {
        let name = engine(command)?;
        let env = match name {
            "postgres" => json!({"POSTGRES_HOST_AUTH_METHOD": "trust"}),
            "mysql" | "mariadb" => json!({"MYSQL_ROOT_PASSWORD": "root"}),
            _ => Value::Null,
        };
        Self::of_workflow(name, &json!({"image": name, "env": env}))
    }

    /// For the service of an action, with the patterns of the inputs that it was made from.
    pub(crate) fn with_other_inputs(mut self, inputs: &Value, translated: &str) -> Self {
        self.untranslated.extend(other_keys(inputs, translated));
        self
    }

    fn of_options(options: &[String]) -> Self {
        let names =
            options.iter().filter(|word| word.starts_with('-')).filter_map(|word| word.split('=').next());
        let others =
            names.filter(|name| !is_in(name, HANDLED_OPTIONS)).map(|name| format!("the option {name}"));
        let inherited = option_values(options, "-e --env").filter(|variable| !variable.contains('='));
        Self {
            untranslated: others.chain(inherited.map(|name| format!("the variable {name}"))).collect(),
            ports: option_values(options, "-p --publish").map(String::from).collect(),
            variables: option_values(options, "-e --env")
                .filter_map(shell::assignment)
                .map(|(name, value)| (name.into(), value.into()))
                .collect(),
            health_check: option_values(options, "--health-cmd").next().map(String::from),
            ..Self::default()
        }
    }

    /// Replaces its host name in an address or a command with `localhost`.
    pub(crate) fn localize(&self, text: &str) -> String {
        let mut result = String::new();
        let mut end = 0;
        for (at, name) in text.match_indices(&self.name).filter(|(_, name)| !name.is_empty()) {
            let before = &text[..at];
            let after = &text[at + name.len()..];
            let is_login = after.split(['/', ' ']).next().is_some_and(|rest| rest.contains('@'));
            let is_host =
                ["@", "://", "-h ", "--host ", "host=", "HOST="].iter().any(|mark| before.ends_with(mark));
            if is_host && !is_login && !after.starts_with(|c: char| c.is_alphanumeric() || ".-_".contains(c))
            {
                result.extend([&text[end..at], "localhost"]);
                end = at + name.len();
            }
        }
        result + &text[end..]
    }

    pub(crate) fn localize_variable(&self, name: &str, value: &str) -> String {
        match value
            .strip_prefix(&self.name)
            .filter(|rest| rest.is_empty() || is_in(rest, ":*") && !rest.contains('/'))
        {
            // MySQL's clients take `localhost` to mean a socket file.
            Some(port) if mentions(name, "*host hostname server addr*") => format!("127.0.0.1{port}"),
            _ => self.localize(value),
        }
    }

    fn published_ports(&self) -> Vec<String> {
        let usual = ENGINES.iter().find(|(words, ..)| self.ports.is_empty() && mentions(&self.image, words));
        let publish = |port: String| {
            if port.contains(':') { port } else { format!("{}:{port}", port.trim_end_matches("/tcp")) }
        };
        self.ports.iter().cloned().chain(usual.map(|(_, port, _)| port.to_string())).map(publish).collect()
    }

    /// Whether the two cannot run side by side.
    pub(crate) fn collides_with(&self, other: &Self) -> bool {
        self.name == other.name
            || self.published_ports().iter().any(|port| other.published_ports().contains(port))
    }

    /// Jobs share their services, so one that collides with an earlier one is left out.
    pub(crate) fn add_to(&self, all: &mut Vec<Self>, tree: &Tree<'_>) {
        for part in &self.untranslated {
            let what = format!("{part} of the service {}", self.name);
            tree.omit_and_note(Omission { what, reason: Reason::NotTranslated });
        }
        match all.iter().find(|other| other.collides_with(self)) {
            None => all.push(self.clone()),
            Some(other) if other.image == self.image && other.command == self.command => {}
            Some(other) => tree.omit_and_note(Omission {
                what: format!("the service {} ({})", self.name, self.image),
                reason: Reason::OtherService(other.name.clone()),
            }),
        }
    }

    pub(crate) fn can_replace(&self, other: &Self) -> bool {
        engine(&self.image) == engine(&other.image) && self.variables == other.variables
    }

    /// Its name, unless it can run inside a sandbox.
    pub(crate) fn container(&self) -> Option<String> {
        match self.to_compose() {
            Ok(service) => servers::divide([(&self.name, &service)]).containers.pop(),
            Err(_) => Some(self.name.clone()),
        }
    }

    fn to_compose(&self) -> Result<Value, Reason> {
        let ports = self.published_ports();
        if ports.is_empty() || self.image.contains('$') {
            return Err(Reason::UnknownService);
        }
        let mut service = json!({"image": self.image, "ports": ports});
        for (name, value) in &self.variables {
            service["environment"][name] = value.replace('$', "$$").into();
        }
        if !self.command.is_empty() {
            service["command"] = json!(self.command);
        }
        let usual = || ENGINES.iter().find(|(words, ..)| mentions(&self.image, words))?.2;
        if let Some(test) = self.health_check.as_deref().or_else(usual) {
            service["healthcheck"] =
                json!({"test": test.replace('$', "$$"), "interval": "1s", "retries": 120});
        }
        unresolved(&service.to_string()).map_or(Ok(service), Err)
    }
}

fn other_keys(service: &Value, translated: &str) -> Vec<String> {
    entries(service)
        .filter(|(key, _)| !is_in(key, translated))
        .map(|(key, _)| format!("the key {key}"))
        .collect()
}

/// `source` is the CI file that names them.
pub(crate) fn compose_file(tree: &Tree<'_>, all: &[Service], source: &str) -> Option<Services> {
    let mut services = Map::new();
    for service in all {
        match service.to_compose() {
            Ok(converted) => drop(services.insert(service.name.clone(), converted)),
            Err(reason) => tree.omit(Omission { what: format!("the service {}", service.name), reason }),
        }
    }
    let content = serde_saphyr::to_string(&json!({"services": services})).ok()?;
    let Division { servers, unapplied, containers } = servers::divide(&services);
    (!services.is_empty()).then(|| Services {
        servers,
        containers,
        unapplied,
        file: COMPOSE_FILE.into(),
        destinations: needs_of(services.values(), source),
        new_content: (!tree.top().uses(COMPOSE_FILE)).then_some(content),
        ..Services::default()
    })
}
