//! Merges the installs of several jobs into one setup.

use std::collections::{BTreeMap, BTreeSet};

use super::browsers;
use super::plan::{Action, Plan};
use super::rewrite::ADD_NODE_PACKAGES;
use crate::effects::{Effect, Kind};
use crate::pattern::{file_name, is_command, is_in, mentions};
use crate::stacks::node::Manager;
use crate::tree::{Dir, Tree};
use crate::{Language, Origin, Package, Proposal, Script, add_step, destinations, installers, shell, stacks};

/// The variables that package managers and install scripts read.
const INSTALL_VARIABLES: &str = "CI PIP_* UV_* POETRY_* PIPENV_* PDM_* NPM_* npm_* YARN_* BUNDLE_* \
    CYPRESS_* PUPPETEER_* PLAYWRIGHT_* HUSKY *SKIP* *FLAGS CC CXX DATABASE_URL";

const LINTERS: &str = "ruff black isort flake8";

/// What the setup has so far. Each method that takes a script returns the one that does its work.
#[derive(Debug, Default)]
pub(crate) struct Installed {
    pub(crate) languages: BTreeSet<Language>,
    helpers: BTreeMap<String, Script>,
    dependencies: BTreeMap<(Language, String), Script>,
}

fn installs_program(effect: &Effect, program: &str) -> bool {
    let names =
        effect.words.iter().skip(2).filter_map(|word| word.split(['=', '@', '<', '>', '~', '[']).next());
    effect.kind == Kind::Install && names.map(file_name).any(|name| name.trim_end_matches("-cli") == program)
}

/// Whether it installs all dependencies of a Node.js package, and nothing else.
fn is_node_install(action: &Action) -> bool {
    let words = shell::simple_words(&action.script.run).unwrap_or_default();
    let is_option = |pair: &[&str]| {
        is_in(pair[1], "-* ci install i clean-install")
            || pair[0].starts_with('-') && is_in(pair[0], "--prefix --cwd --dir -C --*timeout --cache*")
    };
    is_command(&words, "npm|pnpm|yarn|bun !-g|--filter*|--workspace*|--prod*|--omit*")
        && words.windows(2).all(is_option)
}

/// npm removes the unsaved packages of an earlier install, so all go into one command.
fn add_node_packages(proposal: &mut Proposal, mut script: Script, origin: &Origin) {
    let prefix = format!("{ADD_NODE_PACKAGES} ");
    if let Some(step) = proposal
        .setup
        .iter_mut()
        .find(|step| step.script.dir == script.dir && step.script.run.starts_with(&prefix))
    {
        script.run = crate::unique(step.script.run.split(' ').chain(script.run.split(' '))).join(" ");
        step.script.run.clone_from(&script.run);
    }
    add_step(&mut proposal.setup, script, origin);
}

impl Installed {
    pub(crate) fn has(&self, package: &Package) -> bool {
        self.dependencies.contains_key(&(package.language, package.root().into()))
    }

    pub(crate) fn helper(&mut self, program: &str, run: String) -> Script {
        self.helpers.entry(program.into()).or_insert_with(|| Script::new("", run)).clone()
    }

    pub(crate) fn dependencies(&mut self, language: Language, root: &str, script: Script) -> Script {
        self.dependencies.entry((language, root.into())).or_insert(script).clone()
    }

    /// Jobs share one Python environment here, so a later install must not remove what an earlier one has added.
    pub(crate) fn python(&mut self, mut script: Script) -> Script {
        let words = shell::simple_words(&script.run).unwrap_or_default();
        if is_command(&words, "uv|poetry sync|--sync !--inexact|pip")
            && !self.dependencies(Language::Python, "", script.clone()).is_same_command(&script)
        {
            script.run = script
                .run
                .replace("uv sync", "uv sync --inexact")
                .replace("poetry sync", "poetry install")
                .replace(" --sync", "");
        }
        script
    }

    pub(crate) fn use_language(
        &mut self,
        proposal: &mut Proposal,
        dir: Dir<'_>,
        language: Language,
        source: &str,
    ) {
        self.languages.insert(language);
        proposal.destinations.entry(language.registry().into()).or_insert_with(|| source.into());
        proposal.destinations.extend(destinations::named_in(dir));
    }

    pub(super) fn add(&mut self, proposal: &mut Proposal, tree: &Tree<'_>, plan: &Plan<'_>) {
        let origin = plan.origin();
        self.add_helpers(proposal, tree, plan);
        self.add_implied_installs(proposal, tree, plan);
        for action in &plan.actions {
            let mut script = action.script.clone();
            let ignores_most_variables = action.kind == Kind::Install && !action.is_guess()
                || is_in(&script.run, "mkdir* cp* touch* chmod* echo*");
            if ignores_most_variables {
                script.variables.retain(|name, _| {
                    action.kind == Kind::Install && is_in(name, INSTALL_VARIABLES)
                        || shell::references(&script.run).any(|used| used == name)
                });
            }
            match action.kind {
                Kind::Migrate if origin.needs_services => {
                    // The database may be left from an earlier start.
                    if mentions(&script.run, "createdb createuser")
                        || action.effects.runs("psql|mysql CREATE*|create*")
                    {
                        script.run += " || true";
                    }
                    add_step(&mut proposal.refresh, script, &origin);
                }
                // `/tmp` is not part of the cached environment.
                Kind::Prepare if script.run.contains(" /tmp/") && action.effects.runs("mkdir|touch") => {
                    add_step(&mut proposal.refresh, script, &origin)
                }
                Kind::Install if is_node_install(action) => {
                    let root = Manager::of(
                        tree.dir(action.effects.all.first().map_or(&script.dir, |effect| &effect.dir)),
                    )
                    .root;
                    add_step(&mut proposal.setup, self.dependencies(Language::Node, &root, script), &origin);
                }
                Kind::Install if let Some(full) = self.full_install_pruned_by(action) => {
                    add_step(&mut proposal.setup, full, &origin)
                }
                Kind::Install if script.run.starts_with(ADD_NODE_PACKAGES) => {
                    add_node_packages(proposal, script, &origin)
                }
                Kind::Install | Kind::Prepare | Kind::Migrate => {
                    add_step(&mut proposal.setup, self.python(script), &origin)
                }
                _ => {}
            }
        }
        let effects = Vec::from_iter(plan.effects());
        browsers::add(proposal, tree, &effects, &origin, browsers::Download::of_job(plan));
        for (language, dir) in
            BTreeSet::from_iter(plan.effects().filter_map(|effect| Some((effect.language?, &effect.dir))))
        {
            self.use_language(proposal, tree.dir(dir), language, &plan.job.file);
        }
        for (tool, pin) in &plan.tools {
            proposal.tools.entry(*tool).or_insert_with(|| pin.clone());
        }
        proposal.packages.extend(plan.system_packages.iter().cloned());
    }

    /// CI installs a pinned linter apart from the requirements. Here those would replace it, or remove it.
    pub(crate) fn move_pinned_linters_last(&self, proposal: &mut Proposal) {
        let is_pinned_linter = |script: &Script| {
            script.run.contains("==")
                && self.helpers.iter().any(|(program, own)| is_in(program, LINTERS) && own == script)
        };
        proposal.setup.sort_by_key(|step| is_pinned_linter(&step.script));
    }

    /// A later `npm install --omit=dev` would remove what the tests need.
    fn full_install_pruned_by(&self, action: &Action) -> Option<Script> {
        let mut effects = action.effects.all.iter().filter(|effect| effect.kind != Kind::Silent);
        let only = effects.next().filter(|_| effects.next().is_none())?;
        let full = self.dependencies.get(&(Language::Node, only.dir.clone()))?;
        is_command(&only.words, "npm|pnpm|yarn|bun --omit*|--prod*|--no-optional").then(|| full.clone())
    }

    fn add_helpers(&mut self, proposal: &mut Proposal, tree: &Tree<'_>, plan: &Plan<'_>) {
        let installs_requirements = plan.effects().any(|effect| {
            is_command(&effect.words, "pip*|uv install -r*|-e|--group, poetry|pipenv|uv install|sync")
        });
        for (program, dir) in crate::unique(plan.programs()) {
            let program = if program == "uvx" {
                "uv"
            } else if program == "bunx" {
                "bun"
            } else {
                program
            };
            let version =
                plan.helpers.get(program).or_else(|| plan.helpers.get(program.strip_prefix("cargo-")?));
            let is_dependency = installs_requirements && version.is_none() && is_in(program, LINTERS);
            if is_dependency || plan.effects().any(|effect| installs_program(effect, program)) {
                continue;
            }
            if let Some((language, run)) =
                installers::install(tree.dir(dir), program, version.map(String::as_str))
            {
                add_step(&mut proposal.setup, self.helper(program, run), &plan.origin());
                self.languages.insert(language);
                proposal
                    .destinations
                    .entry(language.registry().into())
                    .or_insert_with(|| plan.job.file.clone());
            }
        }
    }

    /// Adds the manifest's install where a job relies on a cache, on its image, or on a tool that downloads when it runs.
    fn add_implied_installs(&mut self, proposal: &mut Proposal, tree: &Tree<'_>, plan: &Plan<'_>) {
        for package in crate::unique(plan.actions.iter().flat_map(|action| &action.covers)) {
            let own = || {
                plan.effects()
                    .filter(|effect| effect.language.is_none_or(|language| language == package.language))
            };
            let installs_helper = |effect: &Effect| {
                is_command(&effect.words, "cargo|go|gem install, npm -g") || installs_program(effect, "uv")
            };
            let is_installed = own().any(|effect| {
                effect.kind == Kind::Install && !installs_helper(effect)
                    || is_command(&effect.words, "tox|nox|hatch")
            });
            let is_needed =
                package.language != Language::Python || own().any(|effect| effect.kind == Kind::Test);
            let Some(stack) = stacks::detect(tree, package).filter(|_| is_needed && !is_installed) else {
                continue;
            };
            for run in stack.setup.iter().filter_map(|run| stacks::without_virtualenv(run)) {
                let program = run.split(' ').next().unwrap_or_default();
                if let Some((_, install)) = installers::install(tree.dir(package.root()), program, None) {
                    add_step(&mut proposal.setup, self.helper(program, install), &plan.origin());
                }
                let script = Script::new(package.root(), run);
                let script = if package.language == Language::Python {
                    self.python(script)
                } else {
                    self.dependencies(package.language, package.root(), script)
                };
                add_step(&mut proposal.setup, script, &plan.origin());
            }
        }
    }
}
