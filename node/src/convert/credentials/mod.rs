//! Decides which stored variables and model keys a runner gets, and where its model requests go (rule X9).
//! It runs at every start. Launches use it too, to warn beforehand.

mod consent;
pub(crate) mod git_token;
mod pairing;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use stratavore_adapter::providers::{DEFAULT_API_VARIABLE, model_variable};
use stratavore_adapter::{AgentChoice, CodingAgent};
use stratavore_model::identity::secret::{self, SecretRecord, holder_key};
use stratavore_model::{Actor, ProjectName, RunnerSpec, State};
use stratavore_proto::model_api::{ALLOWED_URLS_VARIABLE, Binding, ModelApi};
use stratavore_proto::v1;

pub(crate) use self::consent::{can_redirect_key, check_shared_variables, names_recipient};
use self::git_token::{SERVERS_VARIABLE, TokenServers};
use self::pairing::{Entry, Pairing, Scope};
use super::runner::is_for_model_proxy;

const PROXY_VARIABLES: [&str; 4] = ["HTTPS_PROXY", "HTTP_PROXY", "ALL_PROXY", "NO_PROXY"];
const CA_VARIABLES: [&str; 2] = ["NODE_EXTRA_CA_CERTS", "SSL_CERT_FILE"];
const CLOUD_VARIABLES: [&str; 3] =
    ["CLAUDE_CODE_USE_BEDROCK", "CLAUDE_CODE_USE_FOUNDRY", "CLAUDE_CODE_USE_VERTEX"];
const CLAUDE_ALIASES: [&str; 3] = ["HAIKU", "SONNET", "OPUS"];

/// What the decision needs to know about a runner.
#[derive(Clone, Copy)]
pub(crate) struct Run<'a> {
    pub(crate) person: &'a Actor,
    pub(crate) project: &'a ProjectName,
    /// The variables of the launch.
    pub(crate) env: &'a [(String, String)],
    pub(crate) agent: Option<&'static CodingAgent>,
    pub(crate) command: &'a [String],
    pub(crate) is_guarded: bool,
    /// For a preview, the only secrets that it may get.
    pub(crate) preview_secrets: Option<&'a [String]>,
    /// It gets no key for any model, since no budget of its task would count that.
    pub(crate) is_check_run: bool,
    pub(crate) spec: Option<&'a RunnerSpec>,
}

impl<'a> Run<'a> {
    /// A run with no coding agent and no variables of its own.
    pub(crate) const fn new(person: &'a Actor, project: &'a ProjectName) -> Self {
        Self {
            person,
            project,
            env: &[],
            agent: None,
            command: &[],
            is_guarded: false,
            preview_secrets: None,
            is_check_run: false,
            spec: None,
        }
    }

    pub(crate) fn of(person: &'a Actor, project: &'a ProjectName, spec: &'a RunnerSpec) -> Self {
        let agent = spec
            .session
            .as_ref()
            .and_then(|session| AgentChoice::of(&session.agent, &spec.command)?.coding_agent());
        let preview_secrets = spec.preview().map(|preview| preview.secrets.as_slice());
        Self {
            person,
            project,
            env: &spec.env,
            agent,
            command: &spec.command,
            is_guarded: spec.is_guarded(),
            preview_secrets,
            is_check_run: spec.check_run().is_some(),
            spec: Some(spec),
        }
    }

    /// The stored values that the run can have been given, also if its keys were chosen differently at its start.
    pub(crate) fn stored_values(self, state: &State) -> Vec<SecretRecord> {
        if self.preview_secrets.is_some() || self.is_check_run {
            return self.credentials(state).entries().filter_map(|entry| entry.row.cloned()).collect();
        }
        let is_key = |row: &&SecretRecord| {
            row.provider.is_some()
                || row.name == stratavore_proto::GIT_TOKEN
                || ModelApi::ALL.iter().any(|api| api.is_login_variable(&row.name))
        };
        let keys = secret::stored_for(state, self.person, self.project).filter(is_key);
        let others = secret::variables_for_runner(state, self.person, self.project)
            .into_values()
            .filter(|row| !is_key(row));
        keys.chain(others).filter(|row| !row.secret_value.reveal().is_empty()).cloned().collect()
    }

    pub(crate) fn credentials(self, state: &'a State) -> Credentials<'a> {
        let is_suspended = matches!(self.person, Actor::User(name) if state.user(name).is_some_and(|user| user.suspension.is_some()));
        let of_project = state.secrets_of(holder_key(self.person, Some(self.project)));
        let of_person = state.secrets_of(holder_key(self.person, None)).filter(|_| !is_suspended);
        let servers = TokenServers::of(state, self.person, self.project, self.spec);
        let credentials =
            Credentials::decide(self, of_project, of_person.filter(|row| !servers.withholds(&row.name)));
        let has_personal_token = credentials
            .variables
            .iter()
            .any(|entry| entry.name == stratavore_proto::GIT_TOKEN && entry.scope != Scope::Project);
        Credentials {
            is_suspended,
            git_servers: has_personal_token.then(|| servers.list()),
            git_warning: servers.warning(state, self.person, self.project),
            ..credentials
        }
    }
}

pub(crate) struct Credentials<'a> {
    run: Run<'a>,
    /// The variables that are no model keys, from the lowest precedence to the highest.
    variables: Vec<Entry<'a>>,
    /// One for each API, from the lowest precedence to the highest.
    pairings: Vec<Pairing<'a>>,
    is_suspended: bool,
    /// Where a personal git token may go, if the run has one.
    git_servers: Option<String>,
    git_warning: Option<String>,
}

impl<'a> Credentials<'a> {
    fn decide(
        run: Run<'a>,
        of_project: impl Iterator<Item = &'a SecretRecord>,
        of_person: impl Iterator<Item = &'a SecretRecord>,
    ) -> Self {
        let mut variables = Vec::from_iter(of_project.map(|row| Entry::stored(Scope::Project, row)));
        variables.extend(of_person.map(|row| Entry::stored(Scope::Person, row)));
        variables.extend(run.env.iter().map(|(name, value)| Entry {
            scope: Scope::Launch,
            name,
            value,
            row: None,
        }));
        if let Some(listed) = run.preview_secrets {
            variables.retain(|entry| is_for_preview(entry, listed));
        }
        if run.is_check_run {
            variables.retain(|entry| !is_for_model(entry));
        }
        // Of a person's own variables, a guarded session has only those that pay for its model (rule G5).
        let is_visible = |entry: &Entry<'_>| {
            !run.is_guarded
                || entry.scope != Scope::Person
                || entry.provider().is_some()
                || is_for_model_proxy(entry.name)
        };
        let mut pairings = Vec::from(ModelApi::ALL.map(|api| Pairing::decide(api, &variables, is_visible)));
        pairings.sort_by_key(Pairing::precedence);
        // Claude Code uses either Anthropic's API or a cloud's, so those compete too.
        let position = |api| pairings.iter().position(|pairing| pairing.api == api);
        if position(ModelApi::Anthropic) > position(ModelApi::Bedrock) {
            pairings.retain(|pairing| pairing.api != ModelApi::Bedrock || pairing.provider().is_none());
        }
        let is_replaced = |entry: &Entry<'_>| {
            pairings.iter().filter(|pairing| pairing.provider().is_some()).any(|pairing| {
                let serves_claude = matches!(pairing.api, ModelApi::Anthropic | ModelApi::Bedrock);
                entry.name == pairing.api.url_variable()
                    || (serves_claude
                        && CLOUD_VARIABLES.contains(&entry.name)
                        && Some(entry.scope) <= pairing.scope())
            })
        };
        variables.retain(|entry| {
            is_visible(entry)
                && !is_replaced(entry)
                && entry.provider().is_none()
                && entry.name != ALLOWED_URLS_VARIABLE
                // A host trusts a binding, so only this module may write one.
                && !ModelApi::ALL
                    .iter()
                    .any(|api| api.is_login_variable(entry.name) || entry.name == api.binding_variable())
        });
        Self { run, variables, pairings, is_suspended: false, git_servers: None, git_warning: None }
    }

    fn entries(&self) -> impl Iterator<Item = &Entry<'a>> {
        self.variables.iter().chain(self.pairings.iter().flat_map(|pairing| &pairing.keys))
    }

    fn stored(&self) -> BTreeMap<&str, &Entry<'a>> {
        self.entries().filter(|entry| entry.scope != Scope::Launch).map(|entry| (entry.name, entry)).collect()
    }

    pub(crate) fn secret_names(&self) -> Vec<String> {
        self.stored().into_values().filter(|entry| !entry.is_plain()).map(|entry| entry.name.into()).collect()
    }

    /// Later variables override earlier ones: the providers' defaults, `settings`, the secrets, the plain variables, the launch's
    /// variables, and the providers' URLs.
    pub(crate) fn environment(&self, settings: impl Iterator<Item = v1::EnvVar>) -> Vec<v1::EnvVar> {
        let mut env = self.defaults();
        env.extend(settings);
        let mut stored = Vec::from_iter(self.stored().into_values());
        stored.sort_by_key(|entry| entry.is_plain());
        let of_launch = self.entries().filter(|entry| entry.scope == Scope::Launch);
        env.extend(stored.into_iter().chain(of_launch).map(|entry| variable(entry.name, entry.value)));
        env.extend(self.git_servers.as_deref().map(|list| variable(SERVERS_VARIABLE, list)));
        for pairing in &self.pairings {
            env.extend(
                pairing.provider().map(|provider| variable(pairing.api.url_variable(), &provider.url)),
            );
            env.extend(
                pairing
                    .binding
                    .as_ref()
                    .map(|binding| variable(&pairing.api.binding_variable(), &binding.encode())),
            );
        }
        env
    }

    fn defaults(&self) -> Vec<v1::EnvVar> {
        let mut env = Vec::new();
        let uses_bedrock = self.provider_apis().any(|api| api == ModelApi::Bedrock);
        for pairing in &self.pairings {
            let Some(provider) = pairing.provider() else { continue };
            if pairing.api == ModelApi::Bedrock {
                env.push(variable(CLOUD_VARIABLES[0], "1"));
                // Claude Code derives the IDs of its other models from the region.
                let region =
                    provider.url.split_once("bedrock-runtime.").and_then(|(_, rest)| rest.split('.').next());
                let is_claude = self.run.agent.is_some_and(|agent| agent.apis.contains(&pairing.api.name()));
                env.extend(region.filter(|_| is_claude).map(|region| variable("AWS_REGION", region)));
            } else {
                env.push(variable(DEFAULT_API_VARIABLE, pairing.api.name()));
            }
            let Some(model) = &provider.model else { continue };
            env.push(variable(&model_variable(pairing.api.name()), model));
            if pairing.api == ModelApi::Bedrock || (pairing.api == ModelApi::Anthropic && !uses_bedrock) {
                env.push(variable("ANTHROPIC_MODEL", model));
                // Claude Code asks for these in sub-agents and summaries, and a server of another model does not have them.
                // Nor does a gateway that has its own name for Claude, such as `team-claude`.
                let is_official = model.contains("claude-") && model.contains(|c: char| c.is_ascii_digit());
                let aliases = CLAUDE_ALIASES.iter().filter(|_| !is_official);
                env.extend(aliases.map(|alias| variable(&format!("ANTHROPIC_DEFAULT_{alias}_MODEL"), model)));
            }
        }
        env
    }

    /// The context windows that the providers' servers have listed for their models.
    pub(crate) fn context_windows(&self) -> impl Iterator<Item = (&String, u64)> {
        let providers = self.pairings.iter().filter_map(Pairing::provider);
        providers.filter_map(|provider| provider.model.as_ref().zip(provider.context_window))
    }

    /// The endpoints that a person's key does not go to without their consent, where the variable `name` is the key or the endpoint.
    pub(crate) fn withheld_keys(&self, name: &str) -> Vec<v1::WithheldKey> {
        let affected = self
            .pairings
            .iter()
            .filter(|pairing| pairing.api.is_login_variable(name) || pairing.api.url_variable() == name);
        let withheld = affected.filter(|pairing| pairing.withholds_personal_key());
        withheld
            .filter_map(|pairing| {
                Some(v1::WithheldKey { url: pairing.url_to_allow(), note: pairing.withheld_note(&self.run)? })
            })
            .collect()
    }

    /// The APIs that have a provider, the preferred one first.
    pub(crate) fn provider_apis(&self) -> impl Iterator<Item = ModelApi> {
        self.pairings.iter().rev().filter(|pairing| pairing.provider().is_some()).map(|pairing| pairing.api)
    }

    /// Whether a sandbox gets only a placeholder for this variable.
    pub(crate) fn is_placeholder(&self, name: &str) -> bool {
        stratavore_proto::is_placeholder_in_sandbox(name)
            || self
                .pairings
                .iter()
                .any(|pairing| pairing.binding.is_some() && pairing.api.is_login_variable(name))
    }

    pub(crate) fn has_model_key(&self) -> bool {
        self.pairings.iter().any(|pairing| !pairing.keys.is_empty())
    }

    /// Whether the session's own checks get a key, as they do for a model that its coding agent cannot use.
    pub(crate) fn has_model_key_for_checks(&self) -> bool {
        let of_agent = self.run.agent.map(|agent| agent.apis).unwrap_or_default();
        self.pairings
            .iter()
            .any(|pairing| !pairing.keys.is_empty() && !of_agent.contains(&pairing.api.name()))
    }

    pub(crate) const fn is_suspended(&self) -> bool {
        self.is_suspended
    }

    /// The names of all variables that the runner gets.
    pub(crate) fn names(&self) -> Vec<String> {
        self.environment(std::iter::empty()).into_iter().map(|var| var.name).collect()
    }

    /// The endpoints that the run's coding agent can use, the preferred one first.
    fn usable(&self) -> impl Iterator<Item = &Pairing<'a>> {
        let apis = self.run.agent.map(|agent| agent.apis).unwrap_or_default();
        self.pairings
            .iter()
            .rev()
            .filter(move |pairing| pairing.is_redirected() && apis.contains(&pairing.api.name()))
    }

    /// OpenCode's `--model API/NAME` selects among them.
    fn selected(&self) -> Option<&Pairing<'a>> {
        let options =
            self.run.command.iter().filter(|_| self.run.agent.is_some_and(|agent| agent.provider.is_none()));
        let named = options.filter_map(|word| word.trim_start_matches("--model=").split_once('/')).find_map(
            |(prefix, _)| {
                ModelApi::parse(prefix).or_else(|| (prefix == "google").then_some(ModelApi::Gemini))
            },
        );
        let has_key = |pairing: &&Pairing<'a>| pairing.is_redirected() || !pairing.keys.is_empty();
        self.pairings
            .iter()
            .filter(has_key)
            .find(|pairing| Some(pairing.api) == named)
            .or_else(|| self.usable().next())
    }

    /// The refusal that holds whichever model is chosen.
    pub(crate) fn certain_refusal(&self) -> Option<(String, String)> {
        self.refusal().filter(|_| self.usable().all(|pairing| pairing.refusal(&self.run).is_some()))
    }

    pub(crate) fn endpoint(&self) -> Option<String> {
        self.usable().next().map(Pairing::shown_url)
    }

    pub(crate) fn uses_provider(&self) -> bool {
        self.usable().any(|pairing| pairing.provider().is_some())
    }

    /// Why the run must not start, and what to do about it.
    pub(crate) fn refusal(&self) -> Option<(String, String)> {
        if self.is_suspended {
            return Some((
                format!("{} has lost access, so nothing starts with their keys", self.run.person),
                "resume or launch it to use your own".into(),
            ));
        }
        self.selected()?.refusal(&self.run)
    }

    /// Somebody who has set up their own server may not expect the code to go to the agent's official service.
    fn unused_provider_note(&self) -> Option<String> {
        let agent = self.run.agent.filter(|_| self.selected().is_none())?;
        let api = self.provider_apis().next()?.name();
        let other = CodingAgent::for_api(api).next()?;
        Some(format!(
            "{} cannot use the stored {api} provider, so it uses its default service; `--agent {}` uses that provider",
            agent.label, other.program
        ))
    }

    /// Everything that the person who launches should know.
    pub(crate) fn launch_notes(&self) -> Vec<String> {
        if let Some((what, next)) = self.refusal() {
            return vec![format!("warning: {what}; {next}")];
        }
        let mut notes = Vec::from_iter(self.selected().and_then(|pairing| pairing.description(&self.run)));
        notes.extend(self.pairings.iter().filter_map(|pairing| pairing.withheld_note(&self.run)));
        notes.extend(self.unused_provider_note());
        notes.extend(self.git_warning.clone());
        notes
    }
}

/// Whether the variable is a model's login, or says where that goes.
fn is_for_model(entry: &Entry<'_>) -> bool {
    entry.provider().is_some()
        || is_for_model_proxy(entry.name)
        || CLOUD_VARIABLES.contains(&entry.name)
        || ModelApi::ALL.iter().any(|api| api.is_login_variable(entry.name))
}

/// A preview gets no model key, git token or personal secret, even if `preview.secrets` lists it.
fn is_for_preview(entry: &Entry<'_>, listed: &[String]) -> bool {
    let is_login = is_for_model(entry) || entry.name == stratavore_proto::GIT_TOKEN;
    !is_login
        && match entry.scope {
            Scope::Project => entry.is_plain() || listed.iter().any(|name| name == entry.name),
            Scope::Person => false,
            Scope::Launch => true,
        }
}

fn variable(name: &str, value: &str) -> v1::EnvVar {
    v1::EnvVar { name: name.into(), value: value.into() }
}

/// The network variables for a key of `owner`. Anybody's HTTP proxy may carry TLS, which it cannot read without a CA of its own.
fn binding_of(entries: &[Entry<'_>], owner: Scope, url: &str, uses_bearer: bool) -> Binding {
    let is_trusted = |entry: &&Entry<'_>| {
        let name = entry.name.to_uppercase();
        let is_proxy = PROXY_VARIABLES.contains(&name.as_str());
        if entry.scope == owner {
            is_proxy || CA_VARIABLES.contains(&name.as_str())
        } else {
            is_proxy && url.starts_with("https://")
        }
    };
    Binding {
        network: entries
            .iter()
            .filter(is_trusted)
            .map(|entry| (entry.name.into(), entry.value.into()))
            .collect(),
        uses_bearer,
    }
}

/// The binding with which a provider of `holder` is tested.
pub(crate) fn binding_for_test(state: &State, holder: String, url: &str, uses_bearer: bool) -> Binding {
    let entries = Vec::from_iter(state.secrets_of(holder).map(|row| Entry::stored(Scope::Person, row)));
    binding_of(&entries, Scope::Person, url, uses_bearer)
}
