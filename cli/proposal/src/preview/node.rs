//! Finds the front end and the back end of a Node.js package.

use serde_json::Value;

use super::{PreviewServer, Role};
use crate::effects::Effects;
use crate::pattern::{is_command, is_in, mentions, option_values};
use crate::shell;
use crate::stacks::node::Manager;
use crate::tree::{Dir, entries};

/// Each server's commands, and its default port.
const FRONT_ENDS: [(&str, u16); 7] = [
    ("vite !build|preview|optimize, react-router dev, remix vite:dev", 5173),
    ("next !build|start|lint|export, nuxt|nuxi dev", 3000),
    (CREATE_REACT_APP, 3000),
    ("astro dev", 4321),
    ("ng serve", 4200),
    ("gatsby develop", 8000),
    ("vue-cli-service|webpack serve, webpack-dev-server", 8080),
];
/// It reads `PORT`, and has no option for it.
const CREATE_REACT_APP: &str = "react-scripts|craco start";
const BACK_END_FRAMEWORKS: &str = "express fastify koa hono restify @hapi/hapi @nestjs/core @adonisjs/core";
const BACK_END_COMMANDS: &str =
    "node|nodemon|node-dev|tsx|ts-node|ts-node-dev|babel-node !--test, nest|fastify start";
const USUAL_SCRIPTS: [&str; 5] = ["dev", "develop", "start:dev", "start", "serve"];

/// A script of `package.json` that starts a server.
struct Start<'a> {
    name: &'a str,
    text: &'a str,
    /// The command of the front end, and its default port.
    front_end: Option<(Vec<String>, u16)>,
    back_end: Option<Vec<String>>,
}

impl<'a> Start<'a> {
    fn read(dir: Dir<'_>, name: &'a str, text: &'a str, has_framework: bool) -> Self {
        let effects = Effects::of(dir.tree, &[], dir.path, text);
        // `Effects` takes a single word after `concurrently` for the name of a script.
        let has_bare_vite = text.starts_with("concurrently ")
            && text
                .split(['"', '\''])
                .any(|part| part == "vite" || part.trim_end().ends_with("concurrently vite"));
        let bare_vite = has_bare_vite.then(|| vec!["vite".to_owned()]);
        let commands = || {
            effects
                .all
                .iter()
                .filter(|effect| effect.dir == dir.path)
                .map(|effect| &effect.words)
                .chain(&bare_vite)
        };
        let front_end = commands().find_map(|words| {
            let (_, port) = FRONT_ENDS.iter().find(|(patterns, _)| is_command(words, patterns))?;
            Some((words.clone(), *port))
        });
        // After `&&`, an earlier command is only a step before the front end.
        let runs_beside = front_end.is_none() || !text.contains("&&");
        let back_end =
            commands().rfind(|words| has_framework && runs_beside && is_command(words, BACK_END_COMMANDS));
        Self { name, text, front_end, back_end: back_end.cloned() }
    }

    /// Servers that share a command would share `$PORT`.
    const fn is_combined(&self) -> bool {
        self.front_end.is_some() && self.back_end.is_some()
    }

    /// The command that starts only the server with these `words`.
    fn command(&self, manager: &str, words: &[String]) -> String {
        if !self.is_combined() {
            return format!("{manager} run {}", shell::quote(self.name));
        }
        format!("{}{}", if is_command(words, "node") { "" } else { "npx " }, shell::join(words))
    }

    fn own_port(&self, words: &[String]) -> Option<u16> {
        let variables = self
            .text
            .split(' ')
            .filter_map(|word| word.strip_prefix("PORT="))
            .filter(|_| !self.is_combined());
        option_values(words, "--port -p")
            .chain(variables)
            .find_map(|port| port.parse().ok().filter(|port: &u16| *port != 0))
    }
}

pub(super) fn servers(dir: Dir<'_>) -> Vec<PreviewServer> {
    let manifest = dir.data("package.json");
    if manifest["private"] != true
        && ["exports", "peerDependencies"].iter().any(|key| manifest.get(*key).is_some())
    {
        return Vec::new();
    }
    let has_framework = entries(&manifest["dependencies"]).any(|(name, _)| is_in(name, BACK_END_FRAMEWORKS));
    let scripts = &manifest["scripts"];
    let is_part = |name: &&str| {
        has_framework
            && mentions(name, "client web front frontend server api backend")
            && !mentions(name, "build test lint prod production debug generate docs mock")
    };
    let names =
        USUAL_SCRIPTS.into_iter().chain(entries(scripts).map(|(name, _)| name.as_str()).filter(is_part));
    let mut starts = Vec::from_iter(
        names.filter_map(|name| Some(Start::read(dir, name, scripts[name].as_str()?, has_framework))),
    );
    starts.sort_by_key(Start::is_combined);
    let manager = Manager::of(dir).name;
    let front_end = starts.iter().find_map(|start| front_end(dir, start, manager));
    // Beside a front end, `start` usually serves its build in production.
    starts.sort_by_key(|start| {
        front_end.is_some() && !start.is_combined() && USUAL_SCRIPTS.contains(&start.name)
    });
    let back_end = starts.iter().find_map(|start| {
        let words = start.back_end.as_ref()?;
        Some(PreviewServer::new(
            Role::BackEnd,
            dir,
            start.command(manager, words),
            start.own_port(words).unwrap_or(3000),
        ))
    });
    let mut servers = Vec::from_iter(front_end.into_iter().chain(back_end));
    let last = servers.pop().map(|server| server.prepared_by(preparation(dir, &manifest, manager)));
    servers.extend(last);
    servers
}

fn front_end(dir: Dir<'_>, start: &Start<'_>, manager: &str) -> Option<PreviewServer> {
    let (words, default_port) = start.front_end.as_ref()?;
    // Without a page, Vite only builds a library or the assets of another server.
    if is_command(words, "vite")
        && !dir.files().any(|path| is_in(path, "index.html src/index.html client/index.html src/routes/*"))
    {
        return None;
    }
    let mut run = start.command(manager, words);
    let own_port = start.own_port(words);
    let takes_options = start.is_combined() || start.text.trim_end().ends_with(&words.join(" "));
    if !is_command(words, CREATE_REACT_APP) && own_port.is_none() && takes_options {
        // The option overrides a port in the server's configuration file.
        run += if manager == "npm" && !start.is_combined() { " -- --port $PORT" } else { " --port $PORT" };
    }
    Some(PreviewServer::new(Role::FrontEnd, dir, run, own_port.unwrap_or(*default_port)))
}

/// The commands that migrate the database and seed it.
fn preparation(dir: Dir<'_>, manifest: &Value, manager: &str) -> Vec<String> {
    let script = |names: &[&str]| {
        names
            .iter()
            .find(|name| manifest["scripts"][**name].is_string())
            .map(|name| format!("{manager} run {name}"))
    };
    // A project's script for Prisma usually runs `migrate dev`, which can ask questions.
    let migrate = if dir.files().any(|path| is_in(path, "prisma/migrations/*")) {
        Some("npx prisma migrate deploy".into())
    } else if dir.has("prisma/schema.prisma") {
        Some("npx prisma db push".into())
    } else {
        script(&["db:migrate", "migrate", "migrate:latest", "migration:run", "db:push"])
    };
    let seed = script(&["db:seed", "seed", "seed:run"])
        .or_else(|| manifest["prisma"]["seed"].is_string().then(|| "npx prisma db seed".into()));
    migrate.into_iter().chain(seed).collect()
}
