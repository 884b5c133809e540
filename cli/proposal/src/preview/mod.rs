//! Finds the servers of a web application and what prepares their data, for the `preview` section.

mod node;
mod python;
mod wiring;

use crate::effects::{Effect, Effects, Kind};
use crate::pattern::is_command;
use crate::tree::{Dir, Tree};
use crate::{Language, Package, Proposal, Script};

const BACK_ENDS_MAX: usize = 3;
/// Each way to install Python packages, and what then stands before `python`.
const PYTHON_INSTALLERS: [(&str, &str); 4] = [
    ("uv sync", "uv run --no-sync "),
    ("poetry install|sync", "poetry run "),
    ("pdm install|sync", "pdm run "),
    ("pipenv install|sync", "pipenv run "),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    FrontEnd,
    BackEnd,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreviewServer {
    role: Role,
    pub(crate) name: String,
    pub(crate) script: Script,
    pub(crate) port: u16,
    /// Migrations and seed data.
    pub(crate) prepare: Vec<Script>,
    /// The setup step without which it cannot start.
    installed_by: Script,
}

impl PreviewServer {
    fn new(role: Role, dir: Dir<'_>, run: String, port: u16) -> Self {
        let name = if role == Role::FrontEnd { "web" } else { "api" };
        let script = Script::new(dir.path, run);
        Self { role, name: name.into(), script, port, prepare: Vec::new(), installed_by: Script::default() }
    }

    fn prepared_by(self, commands: impl IntoIterator<Item = String>) -> Self {
        Self { prepare: commands.into_iter().map(|run| Script::new(&self.script.dir, run)).collect(), ..self }
    }
}

impl Proposal {
    /// The directories of the servers that were found, and that the `preview` section lacks because their setup was left out.
    #[must_use]
    pub fn servers_left_out(&self) -> Vec<&str> {
        let usable = self.usable_preview();
        let missing = self.preview.iter().filter(|server| !usable.is_empty() && !usable.contains(server));
        missing.map(|server| place(&server.script.dir)).collect()
    }

    /// The servers, without those whose setup step has been left out.
    pub(crate) fn usable_preview(&self) -> Vec<&PreviewServer> {
        let is_installed =
            |server: &&PreviewServer| self.setup.iter().any(|step| step.script == server.installed_by);
        self.preview.iter().filter(is_installed).collect()
    }
}

fn place(dir: &str) -> &str {
    if dir.is_empty() { "the top directory" } else { dir }
}

/// The first front end with the back ends, or else the first back end.
pub(crate) fn find(tree: &Tree<'_>, proposal: &Proposal) -> Vec<PreviewServer> {
    let mut found = installed_servers(tree, proposal);
    found.sort_by_key(|server| server.role);
    let mut chosen: Vec<PreviewServer> = Vec::new();
    for mut server in found {
        let joins = |first: &PreviewServer| {
            first.role == Role::FrontEnd && server.role == Role::BackEnd && chosen.len() <= BACK_ENDS_MAX
        };
        if !chosen.first().is_none_or(joins) {
            tree.note(format!(
                "the preview does not start the server in {}; add it under `preview.servers` if the application needs it",
                place(&server.script.dir)
            ));
            continue;
        }
        if let [front] = &mut chosen[..] {
            wiring::connect(tree.dir(&front.script.dir.clone()), front, &mut server);
        } else if !chosen.is_empty() {
            server.name += &chosen.len().to_string();
        }
        while chosen.iter().any(|other| other.port == server.port) {
            server.port = server.port.checked_add(1).unwrap_or(8000);
        }
        chosen.push(server);
    }
    chosen
}

pub(crate) const NOT_INSTALLED: &str = "has no preview, because the setup does not install it";

fn installed_servers(tree: &Tree<'_>, proposal: &Proposal) -> Vec<PreviewServer> {
    let setup = Vec::from_iter(proposal.setup.iter().flat_map(|step| {
        let effects = Effects::of(tree, &proposal.layout, &step.script.dir, &step.script.run);
        effects.all.into_iter().map(move |effect| (&step.script, effect))
    }));
    let mut packages = Vec::from_iter(&proposal.layout);
    packages.sort_by_key(|package| package.language);
    let mut found = Vec::new();
    for package in packages {
        let dir = tree.dir(&package.dir);
        let install =
            setup.iter().rev().find_map(|(step, effect)| Some((*step, prefix_after(effect, package)?)));
        let python = format!("{}python", install.map_or("", |(_, prefix)| prefix));
        let servers = match package.language {
            Language::Node => node::servers(dir),
            Language::Python => Vec::from_iter(python::server(dir, &python)),
            Language::Ruby => Vec::from_iter(rails(dir)),
            _ => Vec::new(),
        };
        match install {
            Some((step, _)) => {
                found.extend(
                    servers.into_iter().map(|server| PreviewServer { installed_by: step.clone(), ..server }),
                );
            }
            None if servers.is_empty() => {}
            None => tree.note(format!("the server in {} {NOT_INSTALLED}", place(&package.dir))),
        }
    }
    found
}

/// If this installs the package's dependencies, returns what then stands before a program's name.
fn prefix_after(effect: &Effect, package: &Package) -> Option<&'static str> {
    let is_here = effect.dir == package.root();
    let runs = |patterns: &str| is_command(&effect.words, patterns);
    match package.language {
        Language::Node => {
            (is_here && effect.kind == Kind::Install && runs("npm|pnpm|yarn|bun !-g")).then_some("")
        }
        Language::Ruby => (is_here && runs("bundle install")).then_some(""),
        Language::Python if effect.words.first()? == ".venv/bin/pip" => is_here.then_some(".venv/bin/"),
        Language::Python if runs("pip|pip3 install -r|-e|.*, uv pip install --system") => Some(""),
        Language::Python => PYTHON_INSTALLERS
            .into_iter()
            .find(|(patterns, _)| is_here && runs(patterns))
            .map(|(_, prefix)| prefix),
        _ => None,
    }
}

fn rails(dir: Dir<'_>) -> Option<PreviewServer> {
    let prepare = dir.has("config/database.yml").then(|| "bundle exec rails db:prepare".to_owned());
    let run = "bundle exec rails server --port $PORT".into();
    (dir.has("bin/rails") && dir.has("config/application.rb"))
        .then(|| PreviewServer::new(Role::BackEnd, dir, run, 3000).prepared_by(prepare))
}
