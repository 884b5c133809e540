//! Gives a starting session the variables, registries and language versions of its `.stratavore.yaml`.

use std::collections::BTreeMap;

use super::session_dir::RunPlan;
use super::start_log::{Phase, StartLog};
use crate::isolation::setup::variables::{self, Places};
use crate::isolation::setup::{packages, registries, servers, tools};

impl RunPlan {
    fn is_inside_sandbox(&self) -> bool {
        self.steps.description.is_some()
    }

    /// The variables to add for a session without a sandbox. Those of the launch are left alone.
    pub(super) fn variables_on_host(
        &self,
        inherited: &dyn Fn(&str) -> Option<String>,
    ) -> BTreeMap<String, String> {
        if self.sandbox.is_some() || self.is_inside_sandbox() {
            return BTreeMap::new();
        }
        let mut env = variables::of(&self.recipe.settings, &Places::on_host(&self.start.tree), inherited);
        env.retain(|name, _| {
            name == "PATH" || !(self.recipe.variables.contains(name) || self.start.secrets.contains(name))
        });
        env
    }

    pub(super) fn warn_of_missing_packages(&mut self) {
        let is_container = self.sandbox.as_ref().is_some_and(|sandbox| sandbox.runtime.is_some());
        if !is_container && !self.is_inside_sandbox() {
            packages::warning(&self.recipe.settings.packages)
                .into_iter()
                .for_each(|text| self.start_log.warn_of_shortfall(text));
        }
    }

    /// A sandbox usually has its tools from its environment already.
    pub(super) fn provide_tools(&self, log: &mut StartLog) {
        let settings = &self.recipe.settings;
        registries::missing_secrets(settings).for_each(|text| log.warn_of_shortfall(text));
        for problem in settings.version_files.values().filter_map(|file| file.problem.clone()) {
            log.warn_of_shortfall(problem);
        }
        if !settings.sets_variables() || (self.recipe.is_proof && log.setup_failure.is_some()) {
            return;
        }
        let places =
            if self.is_inside_sandbox() { Places::in_sandbox } else { Places::on_host }(&self.start.tree);
        if self.recipe.is_due && !self.is_inside_sandbox() {
            tools::forget(&places);
        }
        let secrets = super::work::secret_values(&self.start);
        let provide = |_: &mut StartLog| {
            registries::configure(settings, &places)?;
            tools::provide(&settings.tools, &places, self.recipe.timeout(), &secrets)
        };
        match log.time(Phase::Setup, provide) {
            Ok(choices) => {
                log.tools = choices.as_wanted().collect();
                if !log.tools.is_empty() {
                    log.note(format!("using {}", log.tools.join(", ")));
                }
                choices.warnings().for_each(|text| log.warn_of_shortfall(text));
            }
            Err(error) if log.setup_failure.is_none() => {
                let text = format!("the setup cannot be prepared: {error}");
                log.warn(text.clone());
                log.setup_failure = Some(text);
            }
            Err(error) => log.warn(format!("the project's tools are missing too: {error}")),
        }
        if self.is_inside_sandbox() {
            self.provide_servers(&places, &secrets, log);
        }
    }

    fn provide_servers(&self, places: &Places, secrets: &[String], log: &mut StartLog) {
        match servers::install(&self.recipe.settings.servers, places, self.recipe.timeout(), secrets) {
            Ok(all) => {
                for installed in all {
                    match installed.warning() {
                        Some(text) => log.warn_of_shortfall(text),
                        None => log.tools.push(installed.name()),
                    }
                }
            }
            Err(failure) if log.setup_failure.is_none() => {
                log.warn(failure.to_string());
                log.setup_failure = Some(failure.to_string());
            }
            Err(failure) => log.note(failure.to_string()),
        }
    }
}
