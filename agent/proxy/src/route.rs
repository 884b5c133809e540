//! A runner's route through the model proxy: which provider accounts and URLs the runner uses. The agent creates the route, and
//! changes the runner's environment to point at the proxy.
//!
//! The runner gets each key encrypted, and its route holds the decryption key. So a restarted proxy needs no agent and no node, the host
//! stores no key, and anything a runner prints is useless elsewhere and after the runner ends.

use std::collections::BTreeMap;
use std::io;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::{BASE64URL_NOPAD, HEXLOWER};
use prost::Message;
use stratavore_proto::v1::Epoch;

use crate::random;

pub(crate) const SEALED_KEY_PREFIX: &str = "sk-stratavore-";
const SUBSCRIPTION: &str = "CLAUDE_CODE_OAUTH_TOKEN";
/// Switches off Claude Code's timeouts, since a request may wait long in the proxy. By default it abandons a request after ten
/// minutes, and a turn after ten such requests. The proxy detects a silent provider instead.
const TIMEOUT: [(&str, &str); 2] = [("API_TIMEOUT_MS", "2147483647"), ("CLAUDE_ENABLE_STREAM_WATCHDOG", "0")];

/// Environment variables by name.
pub type Variables = BTreeMap<String, String>;

/// An API that programs can be pointed at.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Provider {
    pub(crate) name: &'static str,
    /// The environment variable that holds the base URL.
    endpoint: &'static str,
    /// The base URL if that variable is not set.
    default_url: &'static str,
    /// The environment variables that can hold a login. The first one that is set is used.
    logins: &'static [&'static str],
}

impl Provider {
    pub const ANTHROPIC: Self = Self {
        name: "anthropic",
        endpoint: "ANTHROPIC_BASE_URL",
        default_url: "https://api.anthropic.com",
        logins: &["ANTHROPIC_AUTH_TOKEN", "ANTHROPIC_API_KEY", SUBSCRIPTION],
    };
    pub const OPENAI: Self = Self {
        name: "openai",
        endpoint: "OPENAI_BASE_URL",
        default_url: "https://api.openai.com/v1",
        logins: &["CODEX_API_KEY", "OPENAI_API_KEY"],
    };
    const ALL: [Self; 2] = [Self::ANTHROPIC, Self::OPENAI];

    fn login(self, env: &Variables) -> Option<(&'static str, &str)> {
        self.logins.iter().find_map(|name| Some((*name, value(env, name)?)))
    }

    fn keys(self) -> impl Iterator<Item = &'static str> {
        self.logins.iter().copied().filter(|name| *name != SUBSCRIPTION)
    }

    /// Whether a variable is one of this provider's logins, or a member `LOGIN__NAME` of a pool of them.
    fn has_login(self, name: &str) -> bool {
        self.logins.contains(&name.split("__").next().unwrap_or(name))
    }

    /// The name of the variable that keeps the original base URL once the proxy's has replaced it. Its value is empty if none was
    /// given.
    fn replaced(self) -> String {
        format!("STRATAVORE_REPLACED_{}", self.endpoint)
    }

    /// Whether the environment named a URL before it was pointed at the proxy; `None` if it was not pointed at the proxy.
    pub fn had_url(self, env: &Variables) -> Option<bool> {
        env.get(&self.replaced()).map(|url| !url.is_empty())
    }

    /// Undoes [`Route::apply`] for a program whose own settings bypass the proxy. Its keys are not restored: those settings may be the
    /// repository's, and could send them anywhere.
    pub fn bypass(self, env: &mut Variables) {
        let url = env.remove(&self.replaced()).filter(|url| !url.is_empty());
        env.retain(|name, value| {
            name != self.endpoint
                && self.keys().all(|key| key != name)
                && !TIMEOUT.contains(&(name.as_str(), value.as_str()))
        });
        env.extend(url.map(|url| (self.endpoint.into(), url)));
    }
}

/// Whether this environment variable holds a login for a model provider.
pub fn is_login(name: &str) -> bool {
    Provider::ALL.iter().any(|provider| provider.has_login(name))
}

/// Returns the logins in `typed`, the variables that a person gave explicitly, and removes all API keys of the same providers
/// from `env`. This is for a program that may ignore the proxy's URL, and so must get those logins unchanged.
pub fn set_aside(env: &mut Variables, mut typed: Variables) -> Variables {
    typed.retain(|name, _| is_login(name));
    for provider in Provider::ALL {
        if typed.keys().any(|name| provider.has_login(name)) {
            env.retain(|name, _| !provider.has_login(name) || name == SUBSCRIPTION);
        }
    }
    typed
}

fn value<'a>(env: &'a Variables, name: &str) -> Option<&'a str> {
    env.get(name).map(|value| value.trim()).filter(|value| !value.is_empty())
}

fn hash(parts: [&str; 2]) -> String {
    HEXLOWER.encode(digest(&SHA256, parts.join("\0").as_bytes()).as_ref())
}

/// Replaces each pool of accounts `LOGIN__A`, `LOGIN__B` by one `LOGIN`, unless the provider already has a plain login. Returns
/// the chosen member for each login. The choice uses rendezvous hashing, so a session has the same account on every host and
/// keeps its prompt cache.
pub fn choose_accounts(env: &mut Variables, session: &str) -> Variables {
    let mut chosen = Variables::new();
    for provider in Provider::ALL {
        let login_of =
            |name: &str| provider.logins.iter().find(|login| name.starts_with(&format!("{login}__")));
        let pool = env.extract_if(.., |name, _| login_of(name).is_some());
        if let Some((member, key)) = pool.max_by_key(|(name, _)| hash([session, name]))
            && let Some(login) = login_of(&member).filter(|_| provider.login(env).is_none())
        {
            env.insert((*login).into(), key);
            chosen.insert((*login).into(), member);
        }
    }
    chosen
}

/// The route of one start (epoch) of a runner, or of one `exec`. A route without endpoints does not use the proxy, and its usage
/// is estimated from transcripts. The usage of a route without a session is not counted.
#[derive(Clone, PartialEq, Message)]
pub struct Route {
    #[prost(string, tag = "1")]
    pub(crate) session: String,
    #[prost(message, required, tag = "2")]
    pub(crate) epoch: Epoch,
    #[prost(string, tag = "3")]
    pub(crate) project: String,
    /// The secret in the proxy URL that the runner gets.
    #[prost(string, tag = "4")]
    pub(crate) secret: String,
    #[prost(bytes = "vec", tag = "5")]
    cipher_key: Vec<u8>,
    /// The account that the runner's own agent program uses.
    #[prost(string, tag = "6")]
    pub(crate) account: String,
    #[prost(btree_map = "string, message", tag = "7")]
    pub(crate) endpoints: BTreeMap<String, Endpoint>,
    #[prost(bool, tag = "8")]
    pub(crate) subscription: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Endpoint {
    #[prost(string, tag = "1")]
    pub(crate) url: String,
    #[prost(string, tag = "2")]
    pub(crate) account: String,
    /// Whether the runner's environment named the URL.
    #[prost(bool, tag = "3")]
    pub(crate) given: bool,
    /// Whether key, URL and network settings come from the host instead of the runner's environment.
    #[prost(bool, tag = "4")]
    of_host: bool,
    #[prost(message, required, tag = "5")]
    pub(crate) network: Network,
}

/// How the program itself would have reached the provider.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub(crate) struct Network {
    #[prost(string, tag = "1")]
    pub(crate) proxy: String,
    #[prost(string, tag = "2")]
    pub(crate) no_proxy: String,
    #[prost(string, tag = "3")]
    pub(crate) ca_file: String,
    #[prost(bool, tag = "4")]
    pub(crate) tls: bool,
    /// The certificates themselves. Used in place of `ca_file` where the proxy may read files that the runner may not.
    #[prost(bytes = "vec", tag = "5")]
    pub(crate) ca_bundle: Vec<u8>,
}

impl Network {
    fn of(env: &Variables, url: &str) -> Self {
        let first = |names: &[&str]| {
            let found =
                names.iter().find_map(|name| value(env, &name.to_lowercase()).or_else(|| value(env, name)));
            found.unwrap_or_default().to_owned()
        };
        let tls = !url.starts_with("http://");
        Self {
            proxy: first(&["HTTPS_PROXY", "HTTP_PROXY", "ALL_PROXY"][usize::from(!tls)..]),
            no_proxy: first(&["NO_PROXY"]),
            ca_file: first(&["NODE_EXTRA_CA_CERTS", "SSL_CERT_FILE"]),
            tls,
            ca_bundle: Vec::new(),
        }
    }
}

impl Route {
    /// The name `host` goes into the account name for a program that has its own stored login.
    pub fn new(session: &str, epoch: Epoch, project: &str, host: &str) -> io::Result<Self> {
        Ok(Self {
            session: session.into(),
            epoch,
            project: project.into(),
            secret: HEXLOWER.encode(&random::<16>()?),
            cipher_key: random::<32>()?.into(),
            account: format!("login@{host}"),
            ..Self::default()
        })
    }

    /// Chooses the accounts and endpoints. `own` is the provider that the runner's program is known to use. `members` is the
    /// result of [`choose_accounts`]. `of_host` holds the host's own keys; `None` means that the proxy is switched off.
    pub fn plan(
        &mut self,
        own: Option<Provider>,
        env: &Variables,
        members: &Variables,
        of_host: Option<&Variables>,
    ) {
        for provider in Provider::ALL {
            let given = value(env, provider.endpoint).is_some();
            // The host's key is never sent to an address that the user chose.
            let host_keys = of_host.filter(|keys| {
                !given
                    && provider.login(env).is_none()
                    && provider.keys().any(|key| value(keys, key).is_some())
            });
            let source = host_keys.unwrap_or(env);
            let (login, url) =
                (provider.login(source), value(source, provider.endpoint).unwrap_or(provider.default_url));
            let account = login.map_or_else(
                || format!("{}:{}", self.account, &hash([url, ""])[..8]),
                |(name, key)| {
                    format!(
                        "{:.100}:{}",
                        members.get(name).map_or(name, String::as_str),
                        &hash([url, key])[..8]
                    )
                },
            );
            if own == Some(provider) {
                (self.account, self.subscription) =
                    (account.clone(), login.is_some_and(|(name, _)| name == SUBSCRIPTION));
            }
            // With a subscription, Codex uses another server and so cannot be proxied. Claude Code uses the same server.
            let is_wanted = match login {
                Some((name, _)) => name != SUBSCRIPTION || own.is_some(),
                None => own == Some(provider) && provider == Provider::ANTHROPIC,
            };
            if of_host.is_some() && is_wanted {
                let endpoint = Endpoint {
                    url: url.into(),
                    account,
                    given,
                    of_host: host_keys.is_some(),
                    network: Network::of(source, url),
                };
                self.endpoints.insert(provider.name.into(), endpoint);
            }
        }
    }

    pub fn is_proxied(&self) -> bool {
        !self.endpoints.is_empty()
    }

    pub fn is_metered(&self) -> bool {
        !self.session.is_empty()
    }

    /// Replaces the path of each of the runner's CA files by the content that `read` returns for it.
    pub fn read_certificates(&mut self, read: impl Fn(&str) -> Vec<u8>) {
        for Endpoint { network, of_host, .. } in self.endpoints.values_mut() {
            if !*of_host && !network.ca_file.is_empty() {
                network.ca_bundle = read(&std::mem::take(&mut network.ca_file));
            }
        }
    }

    /// Takes the keys out of a runner's environment, and points it at the proxy.
    pub fn apply(&self, runner: &str, port: u16, env: &mut Variables, of_host: &Variables) -> io::Result<()> {
        for provider in Provider::ALL {
            let Some(endpoint) = self.endpoints.get(provider.name) else { continue };
            for name in provider.keys() {
                if let Some(key) = value(if endpoint.of_host { of_host } else { env }, name) {
                    env.insert(name.into(), self.seal(endpoint, key)?);
                }
            }
            env.insert(
                provider.replaced(),
                if endpoint.given { endpoint.url.clone() } else { String::new() },
            );
            env.insert(
                provider.endpoint.into(),
                format!("http://127.0.0.1:{port}/r/{runner}_{}/{}", self.secret, provider.name),
            );
        }
        let Network { proxy, no_proxy, .. } = Network::of(env, "");
        if !proxy.is_empty() && no_proxy != "*" {
            let list = format!("127.0.0.1,{no_proxy}").trim_end_matches(',').to_owned();
            env.extend(["NO_PROXY", "no_proxy"].map(|name| (name.into(), list.clone())));
        }
        for (name, value) in TIMEOUT.into_iter().filter(|_| self.is_metered()) {
            env.entry(name.into()).or_insert_with(|| value.into());
        }
        Ok(())
    }

    fn cipher(&self) -> Option<LessSafeKey> {
        UnboundKey::new(&AES_256_GCM, &self.cipher_key).ok().map(LessSafeKey::new)
    }

    /// Encrypts a key. The result is bound to the endpoint's URL, so that it cannot be decrypted for a request to the other
    /// provider.
    fn seal(&self, endpoint: &Endpoint, key: &str) -> io::Result<String> {
        let (nonce, mut bytes) = (random::<NONCE_LEN>()?, key.as_bytes().to_vec());
        let seal = |cipher: LessSafeKey| {
            cipher
                .seal_in_place_append_tag(
                    Nonce::assume_unique_for_key(nonce),
                    Aad::from(&endpoint.url),
                    &mut bytes,
                )
                .ok()
        };
        self.cipher().and_then(seal).ok_or_else(|| io::Error::other("the route of the runner is damaged"))?;
        Ok(format!("{SEALED_KEY_PREFIX}{}", BASE64URL_NOPAD.encode(&[&nonce[..], &bytes].concat())))
    }

    pub(crate) fn open(&self, endpoint: &Endpoint, sealed: &str) -> Option<String> {
        let mut bytes = BASE64URL_NOPAD.decode(sealed.strip_prefix(SEALED_KEY_PREFIX)?.as_bytes()).ok()?;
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
    fn a_pool_spreads_sessions_and_one_member_less_moves_no_others() {
        let pool = [
            ("ANTHROPIC_API_KEY__A", "a"),
            ("ANTHROPIC_API_KEY__B", "b"),
            ("CLAUDE_CODE_OAUTH_TOKEN__C", "c"),
        ];
        let key = |members: &[_], session: u32| {
            let mut env = variables(members);
            choose_accounts(&mut env, &session.to_string());
            env.into_values().collect::<String>()
        };
        for member in ["a", "b", "c"] {
            assert!((0..300).filter(|session| key(&pool, *session) == member).count() > 75);
        }
        assert!(
            (0..300).all(|session| ["c".to_owned(), key(&pool[..2], session)].contains(&key(&pool, session)))
        );
        assert_eq!(key(&[pool[0], ("ANTHROPIC_API_KEY", "own")], 0), "own");
    }

    #[test]
    fn a_key_of_the_host_goes_to_the_hosts_endpoint_only_and_never_to_the_runner() {
        let (own, of_host) = (Provider::ANTHROPIC, variables(&[("ANTHROPIC_API_KEY", "of-host")]));
        for (given, wanted) in [
            (("A", "b"), Some("of-host")),
            (("ANTHROPIC_BASE_URL", "http://x.invalid"), None),
            (("ANTHROPIC_API_KEY", "own"), Some("own")),
        ] {
            let (mut route, mut env) =
                (Route::new("s", Epoch::default(), "p", "h").unwrap(), variables(&[given]));
            route.plan(Some(own), &env, &Variables::new(), Some(&of_host));
            route.apply("r", 1, &mut env, &of_host).unwrap();
            let open = |endpoint| route.open(endpoint, env.get("ANTHROPIC_API_KEY")?);
            let other = Endpoint::default();
            assert_eq!((open(&route.endpoints[own.name]).as_deref(), open(&other)), (wanted, None));
            own.bypass(&mut env);
            assert_eq!(env, variables(Some(given).filter(|_| wanted != Some("own")).as_slice()));
        }
    }
}
