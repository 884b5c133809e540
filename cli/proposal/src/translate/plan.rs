//! The part of one CI job that can run in a sandbox.

use std::collections::{BTreeMap, BTreeSet};

use crate::ci::Job;
use crate::effects::{self, Effect, Effects, Kind};
use crate::pattern::{is_command, is_in};
use crate::services::Service;
use crate::tree::{Tree, resolve_path};
use crate::versions::Pins;
use crate::{Gate, Language, Omission, Origin, Package, Purpose, Reason, Script, Services, packages};

pub(super) struct Plan<'a> {
    pub(super) job: &'a Job,
    pub(super) actions: Vec<Action>,
    pub(super) services: Vec<Service>,
    /// The services that it starts from a Compose file of the repository.
    pub(super) compose: Option<Services>,
    pub(super) system_packages: BTreeSet<String>,
    pub(super) helpers: BTreeMap<String, String>,
    pub(super) tools: Pins,
    /// Why its first test was left out.
    pub(super) lost_tests: Option<Reason>,
    pub(super) omitted: Vec<Omission>,
    /// The test commands that are left out, and that nothing replaces.
    pub(super) unrun: Vec<(Gate, Reason)>,
    /// Its other gates that are left out.
    pub(super) lost_gates: Vec<(Gate, Reason)>,
    /// See [`Origin::lost_steps`].
    pub(super) lost_steps: Vec<Omission>,
}

/// One statement of a step.
pub(super) struct Action {
    pub(super) kind: Kind,
    /// The statement, without the variables and the shell that `script` adds.
    pub(super) text: String,
    pub(super) script: Script,
    pub(super) effects: Effects,
    pub(super) covers: BTreeSet<Package>,
}

impl Action {
    /// `None` if it is not a check. An unknown command may produce what the tests need, so it counts as a build.
    pub(super) fn purpose(&self) -> Option<Purpose> {
        match self.kind {
            Kind::Test => Some(Purpose::Test),
            Kind::BrowserTest => Some(Purpose::BrowserTest),
            Kind::Lint => Some(Purpose::Lint),
            Kind::Build | Kind::Unknown => Some(Purpose::Build),
            _ => None,
        }
    }

    pub(super) fn gate(&self, job: &Job) -> Gate {
        Gate::of_command(
            job,
            &self.script.dir,
            &self.text,
            matches!(self.kind, Kind::Test | Kind::BrowserTest),
        )
    }

    /// Whether only names suggest what it does.
    pub(super) fn is_guess(&self) -> bool {
        self.effects.all.iter().filter(|effect| effect.kind == self.kind).all(Effect::is_guess)
    }

    /// Whether both run the same programs, apart from features and options for their output.
    pub(super) fn repeats(&self, other: &Self) -> bool {
        let essence = |action: &Self| {
            let main = action.effects.all.iter().filter(|effect| effect.kind == action.kind);
            let words = main.flat_map(|effect| {
                effect.words.iter().take_while(|word| *word != "--features").chain([&effect.dir])
            });
            Vec::from_iter(
                words
                    .filter(|word| {
                        !is_in(
                            word,
                            "-v* -q --verbose --cov* -cover* -race --junit* --report* --color* --locked",
                        )
                    })
                    .cloned(),
            )
        };
        // The arguments of a shell script or a make target may choose what it runs.
        let is_opaque = essence(self).is_empty() || essence(self).iter().any(|word| word.contains('$'));
        self.script.is_same_command(&other.script) || !is_opaque && essence(self) == essence(other)
    }
}

impl<'a> Plan<'a> {
    pub(super) fn new(job: &'a Job) -> Self {
        Self {
            job,
            actions: Vec::new(),
            services: job.services.clone(),
            compose: None,
            system_packages: BTreeSet::new(),
            helpers: job.helpers.clone(),
            tools: job.tools.clone(),
            lost_tests: None,
            omitted: Vec::new(),
            unrun: Vec::new(),
            lost_gates: Vec::new(),
            lost_steps: Vec::new(),
        }
    }

    pub(super) fn has(&self, kind: Kind) -> bool {
        self.actions.iter().any(|action| action.kind == kind)
    }

    pub(super) fn effects(&self) -> impl Iterator<Item = &Effect> {
        self.actions.iter().flat_map(|action| &action.effects.all)
    }

    pub(super) fn programs(&self) -> impl Iterator<Item = &(String, String)> {
        self.actions.iter().flat_map(|action| &action.effects.programs)
    }

    pub(super) fn languages(&self) -> BTreeSet<Language> {
        self.programs().filter_map(|(program, _)| effects::language(program)).collect()
    }

    pub(super) fn needs_services(&self) -> bool {
        !self.services.is_empty() || self.compose.is_some()
    }

    pub(super) fn origin(&self) -> Origin {
        let needs_virtualenv = self.languages().contains(&Language::Python)
            || self.programs().any(|(program, _)| is_in(program, "just task"));
        let of_compose = self.compose.iter().flat_map(|services| services.containers.clone());
        Origin {
            name: self.job.label(),
            is_job: true,
            needs_services: self.needs_services(),
            containers: self.services.iter().filter_map(Service::container).chain(of_compose).collect(),
            has_servers: self.services.iter().any(|service| service.container().is_none())
                || self.compose.iter().any(|services| !services.servers.is_empty()),
            lost_steps: self.lost_steps.clone(),
            needs_virtualenv,
        }
    }
}

/// The packages that a command tests, or else those that it lints or builds.
pub(crate) fn coverage(tree: &Tree<'_>, layout: &[Package], effects: &Effects) -> BTreeSet<Package> {
    let has_tests = effects.all.iter().any(|effect| effect.kind == Kind::Test);
    let counts = |effect: &&Effect| match effect.kind {
        Kind::Test => true,
        // A formatter notices no bug.
        Kind::Lint | Kind::Build | Kind::BrowserTest => {
            !has_tests && !is_command(&effect.words, "prettier|oxfmt|cspell|codespell|markdownlint*|yamllint")
        }
        _ => false,
    };
    let reached = |effect: &Effect| {
        let Some(language) = effect.language else { return Vec::new() };
        // As in `pytest backend/tests`.
        let named = effect
            .words
            .iter()
            .filter_map(|word| resolve_path(&effect.dir, word))
            .filter(|path| tree.dir(path).files().next().is_some() || tree.top().has(path));
        let dirs = Vec::from_iter(named.chain([effect.dir.clone()]));
        dirs.iter().flat_map(|dir| packages::reached_from(tree, layout, language, dir)).collect()
    };
    effects.all.iter().filter(counts).flat_map(reached).cloned().collect()
}
