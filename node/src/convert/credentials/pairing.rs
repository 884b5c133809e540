//! Chooses the endpoint of one model API, and then the keys that may go there.

use stratavore_model::identity::secret::{ProviderSettings, SecretRecord};
use stratavore_model::{Actor, Millis};
use stratavore_proto::model_api::{Binding, ModelApi};
use url::Url;

use super::consent::{Owner, is_same, origin_of};
use super::{Run, binding_of};

/// Where a value comes from, from the lowest precedence to the highest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    Project,
    Person,
    Launch,
}

impl Scope {
    fn describe(self, run: &Run<'_>) -> String {
        match (self, run.person) {
            (Self::Project, _) => format!("project {}", run.project),
            (Self::Person, Actor::User(name)) => format!("user {name}"),
            (Self::Person, other) => other.to_string(),
            (Self::Launch, _) => "the launch".into(),
        }
    }

    /// The scope whose stored settings speak for a key of this scope.
    pub(super) fn holder(self) -> Self {
        self.min(Self::Person)
    }
}

/// A variable, or a provider with its key as the value.
#[derive(Clone, Copy)]
pub(super) struct Entry<'a> {
    pub(super) scope: Scope,
    pub(super) name: &'a str,
    pub(super) value: &'a str,
    pub(super) row: Option<&'a SecretRecord>,
}

impl<'a> Entry<'a> {
    pub(super) fn stored(scope: Scope, row: &'a SecretRecord) -> Self {
        let api = row.as_provider().and_then(|(api, _)| ModelApi::parse(api));
        let name = api.map_or(row.name.as_str(), |api| api.key_variable());
        Self {
            scope,
            name,
            value: str::from_utf8(row.secret_value.reveal()).unwrap_or_default(),
            row: Some(row),
        }
    }

    pub(super) fn provider(&self) -> Option<&'a ProviderSettings> {
        self.row?.provider.as_ref()
    }

    pub(super) fn is_plain(&self) -> bool {
        self.row.is_some_and(|row| row.is_plain)
    }

    fn rank(&self) -> (Scope, bool) {
        (self.scope, self.provider().is_some())
    }

    fn describe_key(&self, run: &Run<'_>) -> String {
        let name = if self.provider().is_some() { "the provider key" } else { self.name };
        format!("{name} of {}", self.scope.describe(run))
    }
}

pub(super) struct Pairing<'a> {
    pub(super) api: ModelApi,
    /// `None` stands for the API's official service.
    endpoint: Option<Entry<'a>>,
    /// From the lowest precedence to the highest.
    pub(super) keys: Vec<Entry<'a>>,
    pub(super) binding: Option<Binding>,
    /// A key that its owner might expect to be used.
    withheld: Option<Entry<'a>>,
    /// The HTTP proxy because of which that key is withheld.
    proxy: Option<Entry<'a>>,
    /// The scope of a stored provider that is not used, because a variable names the endpoint.
    overridden_provider: Option<Scope>,
}

impl<'a> Pairing<'a> {
    pub(super) fn decide(
        api: ModelApi,
        entries: &[Entry<'a>],
        is_visible: impl Fn(&Entry<'_>) -> bool,
    ) -> Self {
        let visible = || entries.iter().copied().filter(|entry| is_visible(entry));
        let is_endpoint = |entry: &Entry<'_>| {
            entry.name == api.url_variable()
                || (entry.provider().is_some() && entry.name == api.key_variable())
        };
        let endpoint = visible().filter(is_endpoint).max_by_key(Entry::rank);
        let providers = visible().filter(|entry| is_endpoint(entry) && entry.provider().is_some());
        let is_variable = endpoint.is_some_and(|endpoint| endpoint.provider().is_none());
        let mut pairing = Self {
            api,
            endpoint,
            keys: Vec::new(),
            binding: None,
            withheld: None,
            proxy: None,
            overridden_provider: providers.map(|entry| entry.scope).max().filter(|_| is_variable),
        };

        let is_key = |entry: &Entry<'_>| {
            api.is_login_variable(entry.name) && !(entry.value.is_empty() && entry.provider().is_some())
        };
        let mut candidates = Vec::from_iter(visible().filter(is_key));
        candidates.sort_by_key(Entry::rank);
        let variables = Vec::from_iter(visible());
        let mut keys = candidates.clone();
        keys.retain(|key| {
            pairing.may_get(key, entries) && pairing.foreign_proxy(key, entries, &variables).is_none()
        });
        let best = keys.iter().rfind(|key| !key.value.is_empty()).copied();
        // A provider's key stands alone. Variables are merged by name.
        match best.filter(|key| key.provider().is_some()) {
            Some(best) => keys.retain(|key| key.rank() >= best.rank()),
            None => keys.retain(|key| key.provider().is_none()),
        }
        // The way to a provider follows the network settings of one owner, so no other owner's key takes it.
        if let Some(best) = best.filter(|_| pairing.provider().is_some()) {
            keys.retain(|key| key.scope.holder() >= best.scope.holder());
        }
        pairing.withheld = candidates.into_iter().rfind(|key| {
            keys.iter().all(|kept| kept.rank() != key.rank() || kept.name != key.name)
                && best.is_none_or(|best| key.scope >= best.scope)
        });
        let for_endpoint = pairing.withheld.filter(|key| pairing.may_get(key, entries));
        pairing.proxy = for_endpoint.and_then(|key| pairing.foreign_proxy(&key, entries, &variables));
        let provider = best.and_then(|key| key.provider()).or_else(|| pairing.provider());
        pairing.binding = provider.zip(best).map(|(provider, key)| {
            binding_of(entries, key.scope.holder(), &provider.url, provider.uses_bearer)
        });
        Self { keys, ..pairing }
    }

    /// Whether the key's owner has chosen or allowed the endpoint.
    fn may_get(&self, key: &Entry<'_>, entries: &[Entry<'_>]) -> bool {
        // An empty variable only switches a stored key off.
        let Some(endpoint) = self.endpoint.filter(|_| !key.value.is_empty()) else { return true };
        if let Some(provider) = key.provider() {
            return is_same(&provider.url, self.url());
        }
        let is_persons_choice = key.scope >= Scope::Person
            && endpoint.scope >= Scope::Person
            && (key.scope == Scope::Launch || endpoint.scope == Scope::Launch);
        is_persons_choice || Owner::of(key.scope, entries).allows_endpoint(self.api, self.url())
    }

    /// A provider is reached by its [`Binding`], which has no such proxy.
    fn foreign_proxy(
        &self,
        key: &Entry<'_>,
        entries: &[Entry<'_>],
        visible: &[Entry<'a>],
    ) -> Option<Entry<'a>> {
        if key.value.is_empty() || key.provider().is_some() || self.provider().is_some() {
            return None;
        }
        Owner::of(key.scope, entries).foreign_proxy(self.url(), visible)
    }

    /// Whether somebody has chosen an endpoint, or a proxy that a key may not pass.
    pub(super) const fn is_redirected(&self) -> bool {
        self.endpoint.is_some() || self.proxy.is_some()
    }

    pub(super) fn provider(&self) -> Option<&'a ProviderSettings> {
        self.endpoint?.provider()
    }

    pub(super) fn scope(&self) -> Option<Scope> {
        Some(self.endpoint?.scope)
    }

    /// Decides between APIs. Within a scope, the newest provider wins.
    pub(super) fn precedence(&self) -> Option<((Scope, bool), Option<Millis>)> {
        self.endpoint.map(|endpoint| (endpoint.rank(), endpoint.row.map(|row| row.set_at)))
    }

    fn url(&self) -> &'a str {
        let url = self.endpoint.map(|endpoint| {
            endpoint.provider().map_or_else(|| endpoint.value.trim(), |provider| provider.url.as_str())
        });
        url.filter(|url| !url.is_empty()).unwrap_or_else(|| self.api.default_url())
    }

    /// A URL that is a secret or belongs to a launch can hold a token, so only its origin is shown.
    pub(super) fn shown_url(&self) -> String {
        match Url::parse(self.url()) {
            Ok(url)
                if self
                    .endpoint
                    .is_some_and(|endpoint| endpoint.is_plain() || endpoint.provider().is_some()) =>
            {
                format!("{}{}", url.origin().ascii_serialization(), url.path().trim_end_matches('/'))
            }
            Ok(url) if url.has_host() => url.origin().ascii_serialization(),
            _ => format!("the invalid URL in {}", self.api.url_variable()),
        }
    }

    fn destination(&self, run: &Run<'_>) -> String {
        let chooser = self.scope().map(|scope| format!(", the endpoint of {}", scope.describe(run)));
        self.shown_url() + &chooser.unwrap_or_default()
    }

    /// The URL that the owner of the withheld key would have to allow.
    pub(super) fn url_to_allow(&self) -> String {
        match self.proxy {
            Some(proxy) => origin_of(proxy.value).unwrap_or_else(|| "an invalid URL".into()),
            None => self.shown_url(),
        }
    }

    /// Who would have received the withheld key.
    fn recipient(&self, run: &Run<'_>) -> String {
        let Some(proxy) = self.proxy else { return self.destination(run) };
        format!(
            "{}, the {} of {}, which could read it",
            self.url_to_allow(),
            proxy.name,
            proxy.scope.describe(run)
        )
    }

    fn allow_advice(&self, key: &Entry<'_>, run: &Run<'_>) -> String {
        let command = format!("stratavore providers allow {}", self.url_argument());
        match key.scope {
            Scope::Project => format!("have an operator allow it with `{command} --project {}`", run.project),
            Scope::Person | Scope::Launch => format!("allow it with `{command}`"),
        }
    }

    /// Somebody else has written the URL, and the reader may paste it into a shell.
    fn url_argument(&self) -> String {
        stratavore_adapter::shell::quote(&self.url_to_allow())
    }

    pub(super) fn refusal(&self, run: &Run<'_>) -> Option<(String, String)> {
        if self.keys.iter().any(|key| !key.value.is_empty()) {
            return None;
        }
        let destination = self.recipient(run);
        let model = self
            .provider()
            .and_then(|provider| provider.model.as_deref())
            .map(|model| format!(" --model {}", stratavore_adapter::shell::quote(model)));
        let store = format!(
            "store a key for that endpoint with `stratavore providers set {} --url {}{}`",
            self.api.name(),
            self.url_argument(),
            model.unwrap_or_default()
        );
        let Some(key) = self.withheld else {
            let next = format!(
                "run `stratavore secrets set {}`, and then `stratavore providers allow {}`",
                self.api.key_variable(),
                self.url_argument()
            );
            return self.provider().map(|_| (format!("you have no key for {destination}"), next));
        };
        let next = match (key.provider(), self.proxy) {
            (Some(_), _) => store,
            (None, Some(proxy)) => format!("{}, or do without {}", self.allow_advice(&key, run), proxy.name),
            (None, None) => format!("{}, or {store}", self.allow_advice(&key, run)),
        };
        Some((format!("{} is not allowed to go to {destination}", key.describe_key(run)), next))
    }

    /// Whether the person's consent would give the endpoint a key, where it has none now.
    pub(super) fn withholds_personal_key(&self) -> bool {
        self.keys.is_empty()
            && self.withheld.is_some_and(|key| key.scope == Scope::Person && key.provider().is_none())
    }

    pub(super) fn withheld_note(&self, run: &Run<'_>) -> Option<String> {
        let key = self.withheld?.describe_key(run);
        let instead = self.keys.last().map(|used| format!("; it gets {}", used.describe_key(run)));
        Some(format!("{key} is not sent to {}{}", self.recipient(run), instead.unwrap_or_default()))
    }

    pub(super) fn description(&self, run: &Run<'_>) -> Option<String> {
        if let Some(owner) = self.overridden_provider {
            let variable = self.api.url_variable();
            let remedy = (self.scope() == Some(Scope::Person))
                .then(|| format!("; to use that provider, run `stratavore secrets remove {variable}`"));
            return Some(format!(
                "model requests go to {}, because {variable} overrides the provider of {}{}",
                self.destination(run),
                owner.describe(run),
                remedy.unwrap_or_default()
            ));
        }
        let model = self.provider()?.model.as_ref().map(|model| format!("; its default model is {model}"));
        Some(format!("model requests go to {}{}", self.destination(run), model.unwrap_or_default()))
    }
}
