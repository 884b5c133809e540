//! Finds the development server of a web application, for the `preview` section.

use crate::effects::{Effect, Effects, Kind};
use crate::pattern::{is_command, is_in, option_values};
use crate::shell::{is_name, quote};
use crate::stacks::node::Manager;
use crate::tree::{Dir, Tree};
use crate::{Form, Language, Package, Proposal, Script};

/// Each server's commands, and its default port.
const NODE_SERVERS: [(&str, u16); 7] = [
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
/// Each way to install Python packages, and what then stands before `python`.
const PYTHON_INSTALLERS: [(&str, &str); 4] = [
    ("uv sync", "uv run --no-sync "),
    ("poetry install|sync", "poetry run "),
    ("pdm install|sync", "pdm run "),
    ("pipenv install|sync", "pipenv run "),
];
const PYTHON_MODULES: [&str; 8] =
    ["app", "main", "wsgi", "server", "app/main", "app/__init__", "src/app", "src/main"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Preview {
    pub(crate) script: Script,
    pub(crate) port: u16,
    /// The setup step without which it cannot start.
    installed_by: Script,
}

impl Proposal {
    /// The preview, unless the hosts cannot run one or its setup step has been left out.
    pub(crate) fn usable_preview(&self) -> Option<&Preview> {
        self.preview.as_ref().filter(|preview| {
            self.form != Form::Release040 && self.setup.iter().any(|step| step.script == preview.installed_by)
        })
    }
}

/// Among several applications, a front end comes first.
pub(crate) fn find(tree: &Tree<'_>, proposal: &Proposal) -> Option<Preview> {
    let setup = Vec::from_iter(proposal.setup.iter().flat_map(|step| {
        let effects = Effects::of(tree, &proposal.layout, &step.script.dir, &step.script.run);
        effects.all.into_iter().map(move |effect| (&step.script, effect))
    }));
    let mut packages = Vec::from_iter(&proposal.layout);
    packages.sort_by_key(|package| package.language);
    let mut chosen = None;
    for package in packages {
        let dir = tree.dir(&package.dir);
        let install =
            setup.iter().rev().find_map(|(step, effect)| Some((*step, prefix_after(effect, package)?)));
        let python = format!("{}python", install.map_or("", |(_, prefix)| prefix));
        let server = match package.language {
            Language::Node => node(dir),
            Language::Python => django(dir, &python).or_else(|| flask_or_fastapi(dir, &python)),
            Language::Ruby => rails(dir),
            _ => None,
        };
        let Some((run, port)) = server else { continue };
        let place = if package.dir.is_empty() { "the top directory" } else { package.dir.as_str() };
        match install {
            None => tree.note(format!("the server in {place} has no preview, because the setup does not install it")),
            Some(_) if chosen.is_some() => tree.note(format!(
                "the preview does not start the server in {place}; add that to `preview.command` if the application needs it"
            )),
            Some((step, _)) => {
                chosen = Some(Preview { script: Script::new(&package.dir, run), port, installed_by: step.clone() });
            }
        }
    }
    chosen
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

fn node(dir: Dir<'_>) -> Option<(String, u16)> {
    let manifest = dir.data("package.json");
    if manifest["private"] != true
        && ["exports", "peerDependencies"].iter().any(|key| manifest.get(*key).is_some())
    {
        return None;
    }
    ["dev", "develop", "start", "serve"]
        .into_iter()
        .find_map(|name| node_script(dir, name, manifest["scripts"][name].as_str()?))
}

fn node_script(dir: Dir<'_>, name: &str, script: &str) -> Option<(String, u16)> {
    let effects = Effects::of(dir.tree, &[], dir.path, script);
    let (words, default_port) =
        effects.all.iter().filter(|effect| effect.dir == dir.path).find_map(|effect| {
            let (_, port) = NODE_SERVERS.iter().find(|(patterns, _)| is_command(&effect.words, patterns))?;
            Some((&effect.words, *port))
        })?;
    // Without a page, Vite only builds a library or the assets of another server.
    if is_command(words, "vite")
        && !dir.files().any(|path| is_in(path, "index.html src/index.html src/routes/*"))
    {
        return None;
    }
    let manager = Manager::of(dir).name;
    let mut run = format!("{manager} run {name}");
    let own_port: Option<u16> = option_values(words, "--port -p")
        .chain(script.split(' ').filter_map(|word| word.strip_prefix("PORT=")))
        .find_map(|port| port.parse().ok().filter(|port: &u16| *port != 0));
    if !is_command(words, CREATE_REACT_APP)
        && own_port.is_none()
        && script.trim_end().ends_with(&words.join(" "))
    {
        // The option overrides a port in the server's configuration file.
        run += if manager == "npm" { " -- --port $PORT" } else { " --port $PORT" };
    }
    Some((run, own_port.unwrap_or(default_port)))
}

fn django(dir: Dir<'_>, python: &str) -> Option<(String, u16)> {
    // A reusable app has a project only for its tests or as an example.
    let own_files = || dir.files().filter(|path| !is_in(path, "test*/* example*/* demo*/* sandbox/* -*"));
    own_files().find(|path| is_in(path, "*wsgi.py *asgi.py"))?;
    let file =
        own_files().find(|path| is_in(path, "manage.py */manage.py") && path.matches('/').count() < 2)?;
    let manage = format!("{python} {}", quote(file));
    Some((format!("{manage} migrate --noinput && {manage} runserver --noreload $PORT"), 8000))
}

fn flask_or_fastapi(dir: Dir<'_>, python: &str) -> Option<(String, u16)> {
    PYTHON_MODULES.into_iter().find_map(|path| {
        let text = dir.text(&format!("{path}.py"));
        let module = path.trim_end_matches("/__init__").replace('/', ".");
        let instance_of = |class: &str| {
            let mut assignments = text.lines().filter_map(|line| line.split_once(" = "));
            assignments.find(|(name, value)| is_name(name) && value.starts_with(class)).map(|(name, _)| name)
        };
        if let Some(name) = instance_of("FastAPI(") {
            return Some((format!("{python} -m uvicorn {module}:{name} --port $PORT"), 8000));
        }
        let has_factory = text.contains("def create_app(") && text.contains("Flask(");
        (has_factory || instance_of("Flask(").is_some())
            .then(|| (format!("{python} -m flask --app {module} run --port $PORT"), 5000))
    })
}

fn rails(dir: Dir<'_>) -> Option<(String, u16)> {
    let prepare = if dir.has("config/database.yml") { "bundle exec rails db:prepare && " } else { "" };
    (dir.has("bin/rails") && dir.has("config/application.rb"))
        .then(|| (format!("{prepare}bundle exec rails server --port $PORT"), 3000))
}
