//! Decides for each statement of a job whether it is setup, a check, or left out.

use std::collections::BTreeMap;

use stratavore_settings::project::{Tool, is_package_name};

use super::classify::{self, interpret_by_name, refusal};
use super::plan::{Action, Plan, coverage};
use super::state::State;
use super::{branches, rewrite};
use crate::ci::{Job, Step, Trigger};
use crate::effects::{Effect, Effects, Kind, kind_of_name};
use crate::gates::{self, Gate};
use crate::pattern::{is_command, is_in, mentions};
use crate::services::Service;
use crate::shell::{self, Statement};
use crate::tree::Tree;
use crate::{Omission, Package, Reason, containers, installers, stacks, versions};

const LINT_LINES_MAX: usize = 20;
const ACTIONS_MAX: usize = 100;
/// The languages and their package managers are provided in another way.
const PROVIDED_PACKAGES: &str = "sudo nodejs npm yarn python3 python3-pip python3-venv python3.* \
    tox docker* cargo rustc rust-all g*-linux-gnu*";

struct Reader<'a> {
    tree: &'a Tree<'a>,
    layout: &'a [Package],
    plan: Plan<'a>,
    state: State,
    /// Why the tests that follow cannot work.
    obstacle: Option<Reason>,
    /// The packages whose test commands were left out, although the rest of the job would work.
    untested: BTreeMap<Package, (Gate, Reason)>,
    /// A statement that may have produced files is left out.
    has_lost_output: bool,
}

/// Why nothing of a job is taken.
pub(super) struct Rejection {
    pub(super) reason: Reason,
    pub(super) has_tests: bool,
    /// Its gates other than tests.
    pub(super) lost_gates: Vec<(Gate, Reason)>,
}

pub(super) fn read<'a>(
    tree: &'a Tree<'a>,
    layout: &'a [Package],
    job: &'a Job,
) -> Result<Plan<'a>, Rejection> {
    let mut reader = Reader {
        tree,
        layout,
        plan: Plan::new(job),
        state: State::new(job),
        obstacle: None,
        untested: BTreeMap::new(),
        has_lost_output: false,
    };
    for step in &job.steps {
        match step {
            Ok(step) => {
                reader.state.start(step);
                reader.script(&rewrite::runner_variables(&step.script), step);
            }
            Err(Reason::OtherToolchain)
                if !tree.top().files().any(|path| path.starts_with("rust-toolchain")) =>
            {
                return Err(Rejection {
                    reason: Reason::OtherToolchain,
                    has_tests: false,
                    lost_gates: Vec::new(),
                });
            }
            Err(Reason::Server) => reader.obstacle = Some(Reason::Server),
            Err(reason) => {
                reader.lose_step(reason);
                reader
                    .plan
                    .omitted
                    .push(Omission { what: format!("a step of {}", job.label()), reason: reason.clone() });
            }
        }
    }
    reader.replace_lost_tests();
    reader.finish()
}

impl<'a> Reader<'a> {
    /// Only names can tell whether a step that cannot be read is a gate.
    fn lose_step(&mut self, reason: &Reason) {
        let job = self.plan.job;
        let (what, is_gate) = match reason {
            Reason::Unavailable(action) => {
                // The other steps of such a job say what it does.
                let is_all = job.steps.iter().all(Result::is_err) && gates::names_inspection(&job.name);
                (action.as_str(), (is_all || gates::names_inspection(action)) && !mentions(action, "setup"))
            }
            _ => ("a step", reason.loses_tests() && gates::names_inspection(&job.name)),
        };
        self.plan
            .lost_gates
            .extend(is_gate.then(|| (Gate::of_command(job, "", what, false), reason.clone())));
    }

    fn script(&mut self, script: &str, step: &Step) {
        for statement in shell::statements(script).iter().take_while(|_| self.tree.spend(1)) {
            let dir = self.state.dir().unwrap_or_default();
            let subshell = statement
                .text
                .strip_prefix("(cd ")
                .and_then(|text| text.strip_suffix(')'))
                .filter(|text| !text.contains('(') && !text.contains("cd "));
            if let Some(body) = branches::taken(self.tree.dir(&dir), &self.state, &statement.text) {
                self.script(&body, step);
            } else if let Some(body) = subshell {
                self.script(&format!("cd {body}\ncd -"), step);
            } else if !self.state.apply(statement) && !self.declares(statement, &dir) {
                self.statement(&statement.text, &dir, step);
            }
        }
    }

    /// Returns whether the statement only installs a helper or starts a service, and records that.
    fn declares(&mut self, statement: &Statement, dir: &str) -> bool {
        let Some(words) = statement.commands.first() else { return true };
        let words = Vec::from_iter(
            words.iter().skip_while(|word| *word == "sudo").map(|word| self.state.expand(word)),
        );
        let packages = Vec::from_iter(words.iter().skip(2).filter(|word| !word.starts_with('-')));
        if is_command(&words, "corepack prepare|use|install, npm install|i -g|--global")
            && packages.iter().all(|word| is_in(word, "pnpm pnpm@* yarn yarn@* corepack* npm npm@latest"))
        {
            self.plan.helpers.extend(
                packages
                    .iter()
                    .filter_map(|word| word.split_once('@'))
                    .map(|(name, version)| (name.into(), version.into())),
            );
        } else if is_command(&words, "curl|wget")
            && let Some(helper) = installers::names().find(|name| {
                words.iter().any(|word| {
                    word.contains("://") && word.contains(name) && mentions(word, "install* get init")
                })
            })
        {
            let text = self.state.expand(&format!("{} ${}_VERSION", statement.text, helper.to_uppercase()));
            let version = text
                .split([' ', '/', '='])
                .find(|part| part.starts_with(char::is_numeric) && part.contains('.'));
            self.plan.helpers.extend(version.map(|version| (helper.into(), version.into())));
        } else if is_command(&words, "docker run -d|--detach")
            && let Some(service) = Service::of_docker_run(&words[2..])
        {
            self.plan.services.push(service);
        } else if is_command(&words, "docker compose up, docker-compose up")
            && let Some(services) = containers::of_compose_command(self.tree.dir(dir), &words)
        {
            self.plan.compose = Some(services);
        } else if is_command(&words, "systemctl|service|mysql|postgresql start, redis-server")
            && let Some(service) = Service::of_runner(&statement.text)
        {
            self.plan.services.push(service);
        } else if is_command(&words, "uv python install|pin")
            && let Some(version) = words.get(3).filter(|word| word.starts_with('3'))
        {
            self.plan.tools.extend(
                versions::pin(self.tree, Tool::Python, version, &self.plan.job.file)
                    .map(|pin| (Tool::Python, pin)),
            );
        } else {
            return is_command(&words, "pip*|python* install pip")
                && words[1..].iter().all(|word| is_in(word, "-* pip install"))
                && !self.plan.job.steps.iter().flatten().any(|step| step.script.contains("--group"));
        }
        true
    }

    fn statement(&mut self, text: &str, dir: &str, step: &Step) {
        let has_virtualenv =
            self.plan.effects().any(|effect| is_command(&effect.words, "uv venv|sync, venv|virtualenv"));
        let original = text;
        let mut text = rewrite::command(self.tree.dir(dir), text, has_virtualenv);
        if mentions(original, "golangci") && text.starts_with("go vet") {
            let gate = Gate::of_command(self.plan.job, dir, original, false);
            self.plan.lost_gates.push((gate, Reason::Unavailable("golangci-lint".into())));
        }
        if !self.state.has_variable("TOXENV") {
            text = rewrite::one_tox_environment(&text).unwrap_or(text);
        }
        text = rewrite::script_for_bash(self.tree, dir, &text).unwrap_or(text);
        let mut effects = Effects::of(self.tree, self.layout, dir, &self.state.expand(&text));
        if effects.kind() == Kind::Network && effects.runs("pre-commit|prek run") {
            for command in rewrite::pre_commit_hooks(self.tree.top(), &mut self.plan.helpers) {
                self.statement(command, dir, step);
            }
        }
        if effects.kind() == Kind::Unknown {
            interpret_by_name(&mut effects, step, self.plan.job);
        } else if effects.kind() == Kind::GitState && effects.runs("git diff|diff-index|status") {
            self.drop_generators();
        }
        self.plan.system_packages.extend(text.starts_with("xvfb-run ").then(|| "xvfb".into()));
        effects.all.iter().for_each(|effect| self.system_packages(effect));
        let has_tests =
            effects.all.iter().any(|effect| matches!(effect.kind, Kind::Test | Kind::BrowserTest));
        let kind = classify::kind(self.tree, &self.plan, &text, &effects);
        if kind == Kind::Server
            || effects.runs("docker|docker-compose up|-d|--detach, supabase start")
                && !has_tests
                && !self.plan.needs_services()
        {
            self.obstacle = refusal(kind);
        }
        let covers = coverage(self.tree, self.layout, &effects);
        let is_docs = kind == Kind::Unrelated && gates::builds_documentation(&effects, &text);
        let is_gate = !has_tests && (is_docs || gates::is_gate(kind, &effects, &text, step.name.as_deref()));
        let taken = if is_docs { Err(Reason::Documentation) } else { self.take(&text, kind, effects) };
        if let Err(reason) = taken {
            let lost = (Gate::of_command(self.plan.job, dir, &text, has_tests), reason.clone());
            // A step that may fail in CI is no gate, whatever else is wrong with it.
            if is_gate && reason.loses_tests() && !gates::cannot_fail(&text) {
                self.plan.lost_gates.push(lost.clone());
            }
            self.has_lost_output |= matches!(
                kind,
                Kind::Unrelated | Kind::Network | Kind::Docker | Kind::Build | Kind::Install | Kind::Prepare
            );
            if has_tests && reason != Reason::Redundant {
                self.plan.lost_tests.get_or_insert_with(|| reason.clone());
                if kind == Kind::Test
                    && !covers.is_empty()
                    && matches!(reason, Reason::Secret | Reason::Expression(_) | Reason::GitState)
                {
                    self.untested.extend(covers.into_iter().map(|package| (package, lost.clone())));
                } else if reason.loses_tests() {
                    self.plan.unrun.push(lost);
                }
                if matches!(reason, Reason::Expression(_)) {
                    self.tree.note(self.plan.job.omission(reason.clone()).to_string());
                }
            }
            self.plan.omitted.push(Omission::of_command(text.trim_start_matches('('), reason));
        }
    }

    /// What runs just before `git diff` regenerates files of the repository.
    fn drop_generators(&mut self) {
        let is_generator = |action: &mut Action| {
            action.kind == Kind::Unknown
                || action.kind == Kind::Build && mentions(&action.script.run, "gen generate codegen")
        };
        while let Some(action) = self.plan.actions.pop_if(is_generator) {
            self.plan.omitted.push(Omission::of_command(&action.script.run, Reason::Rewrites));
        }
    }

    fn system_packages(&mut self, effect: &Effect) {
        if is_command(&effect.words, "apt|apt-get install, sudo apt|apt-get install") {
            let names = effect
                .words
                .iter()
                .skip_while(|word| *word != "install")
                .skip(1)
                .filter_map(|word| word.split('=').next());
            self.plan.system_packages.extend(
                names
                    .filter(|name| is_package_name(name) && !is_in(name, PROVIDED_PACKAGES))
                    .map(String::from),
            );
        } else if is_command(&effect.words, "apk add, yum|dnf install") {
            self.plan.omitted.push(Omission::of_command(&effect.words.join(" "), Reason::Root));
        } else if is_command(&effect.words, "msgfmt, * compilemessages") {
            self.plan.system_packages.insert("gettext".into());
        } else if is_command(&effect.words, "psql|createdb") {
            self.plan.system_packages.insert("postgresql-client".into());
        }
    }

    fn take(&mut self, text: &str, kind: Kind, effects: Effects) -> Result<(), Reason> {
        refusal(kind).map_or(Ok(()), Err)?;
        if matches!(kind, Kind::Silent | Kind::Report | Kind::SystemPackages) {
            return Ok(());
        }
        let is_test = matches!(kind, Kind::Test | Kind::BrowserTest);
        if (is_test || matches!(kind, Kind::Lint | Kind::Unknown))
            && (gates::cannot_fail(text) || effects.runs("* --exit-zero") && !is_test)
        {
            return Err(Reason::MayFail);
        } else if let Some(reason) = self.obstacle.as_ref().filter(|_| is_test || kind == Kind::Unknown) {
            return Err(reason.clone());
        } else if let Some(program) = classify::missing_program(self.tree, &self.plan, &effects) {
            return Err(Reason::Unavailable(program));
        } else if effects.needs_clean_tree() && kind != Kind::Build
            || effects.runs("* origin/*|--changed|--changedSince*|--onlyChanged|--new-from-rev*")
        {
            return Err(Reason::GitState);
        } else if !is_test && self.state.step_has_secret() {
            // Many tests pass without their step's secret, so the proof decides about those.
            return Err(Reason::Secret);
        } else if !is_test
            && kind != Kind::Prepare
            && self.has_lost_output
            && classify::uses_output(self.tree, &self.plan, &effects)
        {
            return Err(Reason::AfterLostStep);
        } else if self.plan.actions.len() == ACTIONS_MAX
            || kind == Kind::Lint && text.lines().count() > LINT_LINES_MAX
        {
            return Err(Reason::TooLarge);
        }
        let text = match stacks::node::option_against_watching(&effects) {
            Some(option) if text.starts_with("npm") && !text.contains(" -- ") => {
                format!("{text} -- {option}")
            }
            Some(option) => format!("{text} {option}"),
            None => text.into(),
        };
        let script = self.state.script(&text, &self.plan.services)?;
        let is_created = || {
            self.plan
                .actions
                .iter()
                .any(|action| action.script.run.contains(crate::pattern::file_name(&script.dir)))
        };
        let uses_runner_path = is_in(&self.state.expand(&text), "*/__w/* */home/runner/*")
            || kind == Kind::Install && self.state.expand(&text).contains("/usr/share/");
        if uses_runner_path || self.tree.dir(&script.dir).files().next().is_none() && !is_created() {
            return Err(Reason::OutsideTree);
        }
        if is_test {
            self.plan.omitted.extend(
                self.state
                    .lost_variables()
                    .map(|(name, reason)| Omission { what: format!("the variable {name}"), reason }),
            );
        }
        let mut covers = coverage(self.tree, self.layout, &effects);
        if kind == Kind::Test
            && effects.all.iter().all(|effect| effect.kind != kind || effect.language.is_none())
        {
            let languages = self.plan.languages();
            covers.extend(
                self.layout
                    .iter()
                    .filter(|package| package.dir == script.dir && languages.contains(&package.language))
                    .cloned(),
            );
        }
        let action = Action { kind, text: text.clone(), script, effects, covers };
        let is_rerun = |other: &Action| {
            other.kind == Kind::Test
                && other.covers == action.covers
                && (other.script.variables == action.script.variables && other.repeats(&action)
                    || text.ends_with(" coverage"))
        };
        if kind == Kind::Test && self.plan.actions.iter().any(is_rerun) {
            return Err(Reason::Redundant);
        }
        if action.purpose().is_some() && action.kind != Kind::Unknown {
            let lost = self.plan.omitted.iter().filter(|omission| omission.reason.loses_step());
            self.plan.lost_steps = crate::unique(lost.cloned());
        }
        self.plan.actions.push(action);
        Ok(())
    }

    /// Runs the manifest's test command after the job's preparation.
    fn replace_lost_tests(&mut self) {
        for (package, lost) in std::mem::take(&mut self.untested) {
            let is_tested = |plan: &Plan<'_>| {
                plan.actions
                    .iter()
                    .any(|action| action.kind == Kind::Test && action.covers.contains(&package))
            };
            // Other tests of the package do not stand in for these.
            let was_tested = is_tested(&self.plan);
            if let Some(script) = stacks::test_command(self.tree, &package).filter(|_| !was_tested) {
                let step = Step { script, dir: package.dir.clone(), ..Step::default() };
                self.state.start(&step);
                self.script(&step.script, &step);
            }
            if was_tested || !is_tested(&self.plan) {
                self.plan.unrun.push(lost);
            }
        }
    }

    fn finish(self) -> Result<Plan<'a>, Rejection> {
        let mut plan = self.plan;
        if plan.job.trigger == Trigger::AgentSetup {
            plan.actions.retain(|action| action.purpose().is_none() && action.kind != Kind::BrowserInstall);
            return Ok(plan);
        }
        let has_tests = plan.has(Kind::Test) || plan.has(Kind::BrowserTest);
        let is_check = |action: &Action| action.purpose().is_some() && action.kind != Kind::Unknown;
        let last = plan.actions.iter().rposition(is_check);
        // Nothing shows that an unknown command after the last check is not a check itself.
        let trailing = &plan.actions[last.map_or(0, |last| last + 1)..];
        // No test needs a migration that comes this late, so it is run to see that it works.
        let unknown =
            trailing.iter().filter(|action| matches!(action.effects.kind(), Kind::Unknown | Kind::Migrate));
        plan.lost_gates.extend(unknown.map(|action| (action.gate(plan.job), Reason::NotTranslated)));
        if !has_tests {
            let first_reason = plan.omitted.iter().map(|omission| &omission.reason).min().cloned();
            let is_unrelated = matches!(kind_of_name(&plan.job.name), Some(Kind::Publish | Kind::Unrelated))
                || plan.actions.iter().filter(|action| is_check(action)).all(|action| {
                    action.covers.is_empty()
                        && (action.kind == Kind::Build || mentions(&action.script.dir, "docs website"))
                        && !self.layout.is_empty()
                });
            let is_for_something_else = !plan.has(Kind::Lint)
                && (plan.lost_tests.is_some()
                    || matches!(
                        first_reason,
                        Some(Reason::Publishes | Reason::Docker | Reason::Server | Reason::GitState)
                    ));
            if last.is_none() || is_unrelated || is_for_something_else {
                let has_tests = !plan.unrun.is_empty() || plan.job.is_named_as_tests();
                let lints = plan.actions.iter().filter(|action| action.kind == Kind::Lint);
                plan.lost_gates.extend(lints.map(|action| (action.gate(plan.job), Reason::NotTranslated)));
                let publishes =
                    first_reason == Some(Reason::Publishes) && !gates::names_inspection(&plan.job.name);
                let purpose = kind_of_name(&plan.job.name);
                if publishes || purpose == Some(Kind::Publish) {
                    plan.lost_gates.clear();
                } else if purpose == Some(Kind::Unrelated) {
                    plan.lost_gates.retain(|(_, reason)| *reason == Reason::Documentation);
                }
                return Err(Rejection {
                    lost_gates: plan.lost_gates,
                    reason: plan.lost_tests.or(first_reason).unwrap_or(Reason::NoCheck),
                    has_tests,
                });
            }
        }
        let trailing = plan.actions.split_off(last.map_or(0, |last| last + 1));
        let unknown = trailing.iter().filter(|action| action.effects.kind() == Kind::Unknown);
        plan.omitted.extend(unknown.map(|action| Omission::of_command(&action.script.run, Reason::NoCheck)));
        Ok(plan)
    }
}
