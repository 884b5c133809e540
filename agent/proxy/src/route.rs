//! A runner's route through the model proxy: which provider accounts and URLs the runner uses. The host agent creates the route,
//! and changes the runner's environment to point at the proxy.
//!
//! A *login* is a credential for a provider: an API key or the token of a subscription. The runner gets each API key in encrypted
//! form, and sends it with its requests. The proxy decrypts it with the cipher key in the route. This has three benefits. A
//! restarted proxy needs no help from the host agent or the cluster. The host does not have to store the API key. And if a runner
//! prints its encrypted key, that text is useless on other hosts and after the runner ends.

use std::collections::BTreeMap;
use std::io;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::{BASE64URL_NOPAD, HEXLOWER};
use prost::Message;
use stratavore_proto::model_api::{Binding, ModelApi, SUBSCRIPTION_VARIABLE};
use stratavore_proto::v1::{Epoch, Payer, UsageItem};

use crate::network::Network;
use crate::random_bytes;

pub(crate) const ENCRYPTED_KEY_PREFIX: &str = "sk-stratavore-";

/// With one of these, Claude Code sends its requests to a cloud's own API.
const CLOUD_VARIABLES: [&str; 3] =
    ["CLAUDE_CODE_USE_BEDROCK", "CLAUDE_CODE_USE_FOUNDRY", "CLAUDE_CODE_USE_VERTEX"];
/// With this, a program obtains tokens for workload identity. They look like a subscription's, but are charged like a key.
const FEDERATION_VARIABLE: &str = "ANTHROPIC_FEDERATION_RULE_ID";
/// These variables switch off Claude Code's timeouts, since a request can wait in the proxy for a long time. By default Claude
/// Code abandons a request after ten minutes, and gives up on the user's message after ten such requests. With the timeouts off,
/// it is the proxy that detects a provider that has stopped responding.
const NO_TIMEOUT_VARIABLES: [(&str, &str); 3] = [
    ("API_TIMEOUT_MS", "2147483647"),
    ("CLAUDE_ENABLE_STREAM_WATCHDOG", "0"),
    ("API_FORCE_IDLE_TIMEOUT", "0"),
];

/// Environment variables by name.
pub type Variables = BTreeMap<String, String>;

/// A provider of AI models, and the environment variables that configure its API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Provider {
    api: ModelApi,
    pub(crate) name: &'static str,
    /// The environment variable that holds the base URL.
    url_variable: &'static str,
    /// The base URL if that variable is not set.
    default_url: &'static str,
    /// The environment variables that can hold a login. The first one that is set is used.
    login_variables: &'static [&'static str],
}

impl Provider {
    pub const ANTHROPIC: Self = Self::of(ModelApi::Anthropic);
    const BEDROCK: Self = Self::of(ModelApi::Bedrock);
    /// The keys of the other APIs stay ordinary variables, unless they belong to a stored provider.
    const ALWAYS_PROXIED: [Self; 2] = [Self::ANTHROPIC, Self::of(ModelApi::OpenAi)];

    const fn of(api: ModelApi) -> Self {
        Self {
            api,
            name: api.name(),
            url_variable: api.url_variable(),
            default_url: api.default_url(),
            login_variables: api.login_variables(),
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        ModelApi::parse(name).map(Self::of)
    }

    fn binding(self, env: &Variables) -> Option<Binding> {
        env.get(&self.api.binding_variable()).map(|text| Binding::decode(text))
    }

    /// Returns the name and the value of the first login variable that is set.
    fn login(self, env: &Variables) -> Option<(&'static str, &str)> {
        self.login_variables.iter().find_map(|name| Some((*name, non_empty_value(env, name)?)))
    }

    fn api_key_variables(self) -> impl Iterator<Item = &'static str> {
        self.login_variables.iter().copied().filter(|name| *name != SUBSCRIPTION_VARIABLE)
    }

    /// Whether a variable holds a login for this provider. That includes the members of a pool: several logins that sessions are
    /// spread over, with names such as `ANTHROPIC_API_KEY__A` and `ANTHROPIC_API_KEY__B`.
    fn is_login_variable(self, name: &str) -> bool {
        self.api.is_login_variable(name)
    }

    /// The name of the variable that keeps the original base URL after the proxy's URL has replaced it. The variable is empty if
    /// the runner's environment named no URL.
    fn original_url_variable(self) -> String {
        format!("STRATAVORE_REPLACED_{}", self.url_variable)
    }

    /// Whether the environment named a URL before it was pointed at the proxy; `None` if it was not pointed at the proxy.
    pub fn had_endpoint_url(self, env: &Variables) -> Option<bool> {
        env.get(&self.original_url_variable()).map(|url| !url.is_empty())
    }

    /// Undoes [`Route::apply`] for a coding agent whose own settings bypass the proxy. The API keys are removed instead of
    /// restored, because those settings might come from the repository, and could send the keys anywhere.
    pub fn undo_route(self, env: &mut Variables) {
        let url = env.remove(&self.original_url_variable()).filter(|url| !url.is_empty());
        env.retain(|name, value| {
            name != self.url_variable
                && self.api_key_variables().all(|variable| variable != name)
                && !NO_TIMEOUT_VARIABLES.contains(&(name.as_str(), value.as_str()))
        });
        env.extend(url.map(|url| (self.url_variable.into(), url)));
    }
}

/// Whether this environment variable holds a login for a model provider.
pub fn is_credential_variable(name: &str) -> bool {
    Provider::ALWAYS_PROXIED.iter().any(|provider| provider.is_login_variable(name))
}

/// Whether these variables make Claude Code use a cloud's own API, with a login that the proxy cannot add.
pub fn selects_cloud<'a>(mut env: impl Iterator<Item = (&'a String, &'a String)>) -> bool {
    env.any(|(name, value)| {
        CLOUD_VARIABLES.contains(&name.as_str()) && !matches!(value.trim(), "" | "0" | "false")
    })
}

/// Removes the stored logins of each provider for which the user gave one on the command line. Claude Code would prefer a stored
/// API key to a subscription's token.
pub fn drop_overridden_logins(env: &mut Variables, explicit: &Variables) {
    for provider in Provider::ALWAYS_PROXIED {
        if explicit.iter().any(|(name, value)| provider.is_login_variable(name) && !value.is_empty()) {
            env.retain(|name, _| !provider.is_login_variable(name) || explicit.contains_key(name));
        }
    }
}

/// Sets aside the logins that the user gave on the command line, for a command that might ignore the proxy's URL. Such a command
/// needs them unencrypted, so the caller puts them back after the route has been applied.
///
/// `explicit` holds all variables from the command line. Returns the logins among them, and removes all API keys of the same
/// providers from `env`.
pub fn take_explicit_logins(env: &mut Variables, mut explicit: Variables) -> Variables {
    explicit.retain(|name, _| is_credential_variable(name));
    for provider in Provider::ALWAYS_PROXIED {
        if explicit.keys().any(|name| provider.is_login_variable(name)) {
            env.retain(|name, _| !provider.is_login_variable(name) || name == SUBSCRIPTION_VARIABLE);
        }
    }
    explicit
}

pub(crate) fn non_empty_value<'a>(env: &'a Variables, name: &str) -> Option<&'a str> {
    env.get(name).map(|value| value.trim()).filter(|value| !value.is_empty())
}

pub(crate) fn hash(parts: [&str; 2]) -> String {
    HEXLOWER.encode(digest(&SHA256, parts.join("\0").as_bytes()).as_ref())
}

/// Replaces each provider's pool by one member. For example, `ANTHROPIC_API_KEY__A` and `ANTHROPIC_API_KEY__B` become
/// `ANTHROPIC_API_KEY`. If the provider already has a login outside the pool, the pool is only removed. Returns a map from each
/// variable that was set to the name of the chosen member.
///
/// The choice uses rendezvous hashing, so a session has the same provider account on every host and keeps its prompt cache.
pub fn choose_pool_logins(env: &mut Variables, session: &str) -> Variables {
    let mut chosen = Variables::new();
    for provider in Provider::ALWAYS_PROXIED {
        let base_variable_of = |name: &str| {
            provider.login_variables.iter().find(|login| name.starts_with(&format!("{login}__")))
        };
        let pool = env.extract_if(.., |name, _| base_variable_of(name).is_some());
        if let Some((member, key)) = pool.max_by_key(|(name, _)| hash([session, name]))
            && let Some(login) = base_variable_of(&member).filter(|_| provider.login(env).is_none())
        {
            env.insert((*login).into(), key);
            chosen.insert((*login).into(), member);
        }
    }
    chosen
}

/// The route of one start of a runner. A command that `stratavore exec` runs also gets a route.
///
/// A route without endpoints does not use the proxy. The number of model tokens that the runner uses is then estimated from the
/// coding agent's transcripts.
#[derive(Clone, PartialEq, Message)]
pub struct Route {
    /// The id of the session that the usage is charged to, or with `payer` a random one. If it is empty, the usage is not
    /// counted.
    #[prost(string, tag = "1")]
    pub(crate) session: String,
    /// Identifies this start of the runner.
    #[prost(message, required, tag = "2")]
    pub(crate) epoch: Epoch,
    #[prost(string, tag = "3")]
    pub(crate) project: String,
    /// A secret that is part of the proxy URL that the runner gets.
    #[prost(string, tag = "4")]
    pub(crate) secret: String,
    #[prost(bytes = "vec", tag = "5")]
    cipher_key: Vec<u8>,
    /// The name of the provider account that the runner's coding agent uses.
    #[prost(string, tag = "6")]
    pub(crate) account: String,
    /// The endpoints, by the name of their provider.
    #[prost(btree_map = "string, message", tag = "7")]
    pub(crate) endpoints: BTreeMap<String, Endpoint>,
    /// Whether the coding agent logs in with a subscription instead of an API key.
    #[prost(bool, tag = "8")]
    pub(crate) subscription: bool,
    /// Who is charged for a command that is no session.
    #[prost(message, optional, tag = "9")]
    pub payer: Option<Payer>,
    /// The provider of the runner's coding agent, if it is known.
    #[prost(string, tag = "10")]
    pub(crate) provider: String,
    /// Whether that coding agent uses Bedrock, Foundry or Vertex, so that only its tools can use the proxy.
    #[prost(bool, tag = "11")]
    pub(crate) uses_cloud: bool,
    /// Set for a sandbox.
    #[prost(message, optional, tag = "12")]
    pub confinement: Option<crate::Confinement>,
}

/// Where the proxy sends the requests for one provider.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Endpoint {
    #[prost(string, tag = "1")]
    pub(crate) url: String,
    #[prost(string, tag = "2")]
    pub(crate) account: String,
    /// Whether the runner's environment named the URL.
    #[prost(bool, tag = "3")]
    pub(crate) url_is_explicit: bool,
    /// Whether the API key, URL and network settings come from the host's configuration instead of the runner's environment.
    #[prost(bool, tag = "4")]
    uses_host_key: bool,
    #[prost(message, required, tag = "5")]
    pub(crate) network: Network,
    /// Whether the runner has logins, but none of a subscription.
    #[prost(bool, tag = "6")]
    pub(crate) has_no_subscription: bool,
    /// Whether it was set up with `stratavore providers set`.
    #[prost(bool, tag = "7")]
    pub(crate) is_stored_provider: bool,
    #[prost(bool, tag = "8")]
    pub(crate) uses_bearer: bool,
}

impl Route {
    /// Creates a route without endpoints. The provider account is named `login@HOST` at first. That name stands for a login that
    /// the coding agent itself has stored on the host.
    pub fn new(session: &str, epoch: Epoch, project: &str, host: &str) -> io::Result<Self> {
        Ok(Self {
            session: session.into(),
            epoch,
            project: project.into(),
            secret: HEXLOWER.encode(&random_bytes::<16>()?),
            cipher_key: random_bytes::<32>()?.into(),
            account: format!("login@{host}"),
            ..Self::default()
        })
    }

    /// Chooses the provider accounts and endpoints. `runner_provider` is the provider of the runner's coding agent, or `None` if
    /// the command is not a known coding agent. `pool_members` is the result of [`choose_pool_logins`]. `host_keys` holds the API
    /// keys that are configured on the host, or is `None` if the proxy is switched off.
    pub fn choose_endpoints(
        &mut self,
        runner_provider: Option<Provider>,
        env: &Variables,
        pool_members: &Variables,
        host_keys: Option<&Variables>,
    ) {
        let uses_bedrock = runner_provider == Some(Provider::ANTHROPIC)
            && Provider::BEDROCK.binding(env).is_some()
            && selects_cloud(env.iter());
        let runner_provider = if uses_bedrock { Some(Provider::BEDROCK) } else { runner_provider };
        for provider in ModelApi::ALL.map(Provider::of) {
            let binding = provider.binding(env);
            if binding.is_none() && !Provider::ALWAYS_PROXIED.contains(&provider) {
                continue;
            }
            let url_is_explicit = non_empty_value(env, provider.url_variable).is_some();
            // The host's key is never sent to an address that the user chose.
            let usable_host_keys = host_keys.filter(|keys| {
                !url_is_explicit
                    && provider.login(env).is_none()
                    && provider.api_key_variables().any(|name| non_empty_value(keys, name).is_some())
            });
            let source = usable_host_keys.unwrap_or(env);
            let (login, url) = (
                provider.login(source),
                non_empty_value(source, provider.url_variable).unwrap_or(provider.default_url),
            );
            // An account's name is `LABEL:HASH`. The label is the name of the login's variable or pool member. Without a login,
            // it is the route's account name. The hash tells apart different URLs and logins that have the same label.
            let account = login.map_or_else(
                || format!("{}:{}", self.account, &hash([url, ""])[..8]),
                |(name, key)| {
                    format!(
                        "{:.100}:{}",
                        pool_members.get(name).map_or(name, String::as_str),
                        &hash([url, key])[..8]
                    )
                },
            );
            if runner_provider == Some(provider) {
                self.uses_cloud = provider == Provider::ANTHROPIC && selects_cloud(env.iter());
                self.provider = provider.name.into();
                (self.account, self.subscription) =
                    (account.clone(), login.is_some_and(|(name, _)| name == SUBSCRIPTION_VARIABLE));
            }
            let should_proxy = match login {
                // An API key always goes through the proxy. A subscription's token does so only for a known coding agent.
                Some((name, _)) => {
                    name != SUBSCRIPTION_VARIABLE || runner_provider.is_some() || self.confinement.is_some()
                }
                // The coding agent uses its stored login, which can be a subscription. Claude Code can be proxied, because it
                // uses the same server for subscriptions and API keys. Codex, OpenAI's coding agent, uses another server for
                // subscriptions, so it cannot be proxied.
                None => runner_provider == Some(provider) && provider == Provider::ANTHROPIC,
            };
            if host_keys.is_some() && should_proxy {
                let endpoint = Endpoint {
                    url: url.into(),
                    account,
                    url_is_explicit,
                    uses_host_key: usable_host_keys.is_some(),
                    network: Network::from_env(
                        binding.as_ref().map_or(source, |binding| &binding.network),
                        url,
                    )
                    .for_url(url),
                    is_stored_provider: binding.is_some(),
                    uses_bearer: binding.is_some_and(|binding| binding.uses_bearer),
                    has_no_subscription: non_empty_value(env, SUBSCRIPTION_VARIABLE).is_none()
                        && (login.is_some() || non_empty_value(env, FEDERATION_VARIABLE).is_some()),
                };
                self.endpoints.insert(provider.name.into(), endpoint);
            }
        }
    }

    pub fn is_proxied(&self) -> bool {
        !self.endpoints.is_empty()
    }

    /// Whether a further coding agent of the runner would send its requests through the proxy. `None` is one that takes any provider.
    pub fn counts(&self, provider: Option<Provider>) -> bool {
        if provider == Some(Provider::ANTHROPIC) && self.endpoints.contains_key(Provider::BEDROCK.name) {
            return true;
        }
        !self.uses_cloud
            && provider
                .map_or_else(|| self.is_proxied(), |provider| self.endpoints.contains_key(provider.name))
    }

    /// Whether the coding agent's own requests are known to go past the proxy.
    pub(crate) fn is_bypassed(&self) -> bool {
        self.uses_cloud || !(self.provider.is_empty() || self.endpoints.contains_key(&self.provider))
    }

    /// Whether a request that the proxy has counted can be one of the coding agent, which its transcript has too.
    pub(crate) fn might_be_own_request(&self, item: &UsageItem) -> bool {
        let is_other_provider = |(name, endpoint): (&String, &Endpoint)| {
            *name != self.provider && endpoint.account == item.account
        };
        !self.uses_cloud && (self.provider.is_empty() || !self.endpoints.iter().any(is_other_provider))
    }

    /// Whether the runner's usage of models is counted.
    pub fn is_metered(&self) -> bool {
        !self.session.is_empty()
    }

    /// Replaces the path of each of the runner's CA files by the content that `read` returns for it.
    pub fn read_certificates(&mut self, read: impl Fn(&str) -> Vec<u8>) {
        for Endpoint { network, uses_host_key, .. } in self.endpoints.values_mut() {
            if !*uses_host_key && !network.ca_file.is_empty() {
                network.ca_bundle = read(&std::mem::take(&mut network.ca_file));
            }
        }
    }

    /// Replaces the API keys in a runner's environment by encrypted ones, and points the environment at the proxy.
    pub fn apply(
        &self,
        runner: &str,
        port: u16,
        env: &mut Variables,
        host_keys: &Variables,
    ) -> io::Result<()> {
        for provider in ModelApi::ALL.map(Provider::of) {
            let Some(endpoint) = self.endpoints.get(provider.name) else { continue };
            let subscription = (provider == Provider::ANTHROPIC && self.confinement.is_some())
                .then_some(SUBSCRIPTION_VARIABLE);
            for name in provider.api_key_variables().chain(subscription) {
                if let Some(key) = non_empty_value(if endpoint.uses_host_key { host_keys } else { env }, name)
                {
                    env.insert(name.into(), self.encrypt_api_key(endpoint, key)?);
                }
            }
            env.insert(
                provider.original_url_variable(),
                if endpoint.url_is_explicit { endpoint.url.clone() } else { String::new() },
            );
            env.insert(
                provider.url_variable.into(),
                format!("http://127.0.0.1:{port}/r/{runner}_{}/{}", self.secret, provider.name),
            );
        }
        // If the runner uses an HTTP proxy, its requests to the model proxy on 127.0.0.1 must bypass that HTTP proxy.
        let Network { proxy, no_proxy, .. } = Network::from_env(env, "");
        if !proxy.is_empty() && no_proxy != "*" {
            let list = format!("127.0.0.1,{no_proxy}").trim_end_matches(',').to_owned();
            env.extend(["NO_PROXY", "no_proxy"].map(|name| (name.into(), list.clone())));
        }
        for (name, value) in NO_TIMEOUT_VARIABLES.into_iter().filter(|_| self.is_metered()) {
            env.entry(name.into()).or_insert_with(|| value.into());
        }
        Ok(())
    }

    fn cipher(&self) -> Option<LessSafeKey> {
        UnboundKey::new(&AES_256_GCM, &self.cipher_key).ok().map(LessSafeKey::new)
    }

    /// Encrypts an API key. The result is bound to the endpoint's URL, so that it cannot be decrypted for a request to another
    /// URL.
    fn encrypt_api_key(&self, endpoint: &Endpoint, key: &str) -> io::Result<String> {
        let (nonce, mut bytes) = (random_bytes::<NONCE_LEN>()?, key.as_bytes().to_vec());
        let encrypt = |cipher: LessSafeKey| {
            cipher
                .seal_in_place_append_tag(
                    Nonce::assume_unique_for_key(nonce),
                    Aad::from(&endpoint.url),
                    &mut bytes,
                )
                .ok()
        };
        self.cipher()
            .and_then(encrypt)
            .ok_or_else(|| io::Error::other("the route of the runner is damaged"))?;
        Ok(format!("{ENCRYPTED_KEY_PREFIX}{}", BASE64URL_NOPAD.encode(&[&nonce[..], &bytes].concat())))
    }

    pub(crate) fn decrypt_api_key(&self, endpoint: &Endpoint, encrypted: &str) -> Option<String> {
        let mut bytes =
            BASE64URL_NOPAD.decode(encrypted.strip_prefix(ENCRYPTED_KEY_PREFIX)?.as_bytes()).ok()?;
        let (nonce, rest) = bytes.split_first_chunk_mut()?;
        let key = self
            .cipher()?
            .open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(&endpoint.url), rest)
            .ok()?;
        String::from_utf8(key.to_vec()).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::variables;

    #[test]
    fn a_pool_spreads_sessions_and_removing_a_member_moves_only_its_sessions() {
        let pool = [
            ("ANTHROPIC_API_KEY__A", "a"),
            ("ANTHROPIC_API_KEY__B", "b"),
            ("CLAUDE_CODE_OAUTH_TOKEN__C", "c"),
        ];
        let chosen_key = |members: &[_], session: u32| {
            let mut env = variables(members);
            choose_pool_logins(&mut env, &session.to_string());
            env.into_values().collect::<String>()
        };
        for member in ["a", "b", "c"] {
            assert!((0..300).filter(|session| chosen_key(&pool, *session) == member).count() > 75);
        }
        assert!((0..300).all(|session| {
            ["c".to_owned(), chosen_key(&pool[..2], session)].contains(&chosen_key(&pool, session))
        }));
        assert_eq!(chosen_key(&[pool[0], ("ANTHROPIC_API_KEY", "own")], 0), "own");
    }

    #[test]
    fn the_hosts_api_key_is_sent_only_to_the_hosts_url_and_is_hidden_from_the_runner() {
        let (provider, host_keys) = (Provider::ANTHROPIC, variables(&[("ANTHROPIC_API_KEY", "of-host")]));
        for (runner_variable, expected_key) in [
            (("UNRELATED", "b"), Some("of-host")),
            (("ANTHROPIC_BASE_URL", "http://x.invalid"), None),
            (("ANTHROPIC_API_KEY", "own"), Some("own")),
        ] {
            let (mut route, mut env) =
                (Route::new("s", Epoch::default(), "p", "h").unwrap(), variables(&[runner_variable]));
            route.choose_endpoints(Some(provider), &env, &Variables::new(), Some(&host_keys));
            route.apply("r", 1, &mut env, &host_keys).unwrap();
            let decrypt = |endpoint| route.decrypt_api_key(endpoint, env.get("ANTHROPIC_API_KEY")?);
            let other_endpoint = Endpoint::default();
            assert_eq!(
                (decrypt(&route.endpoints[provider.name]).as_deref(), decrypt(&other_endpoint)),
                (expected_key, None)
            );
            provider.undo_route(&mut env);
            assert_eq!(env, variables((expected_key != Some("own")).then_some(runner_variable).as_slice()));
        }
    }
}
