//! The model APIs that a provider can serve, and the environment variables that configure their clients.

use std::collections::BTreeMap;

/// A subscription's token, which logs Claude Code in but is not an API key.
pub const SUBSCRIPTION_VARIABLE: &str = "CLAUDE_CODE_OAUTH_TOKEN";
/// The variable in which a person or a project lists further URLs that their keys may go to.
pub const ALLOWED_URLS_VARIABLE: &str = "STRATAVORE_ALLOWED_MODEL_URLS";
/// The feature of a host that is configured with `agent.model_proxy: off`.
pub const PROXY_OFF_FEATURE: &str = "model-proxy:off";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ModelApi {
    Anthropic,
    OpenAi,
    Gemini,
    Bedrock,
}

impl ModelApi {
    pub const ALL: [Self; 4] = [Self::Anthropic, Self::OpenAi, Self::Gemini, Self::Bedrock];

    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Anthropic => "anthropic",
            Self::OpenAi => "openai",
            Self::Gemini => "gemini",
            Self::Bedrock => "bedrock",
        }
    }

    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|api| api.name().eq_ignore_ascii_case(name))
    }

    #[must_use]
    pub const fn url_variable(self) -> &'static str {
        match self {
            Self::Anthropic => "ANTHROPIC_BASE_URL",
            Self::OpenAi => "OPENAI_BASE_URL",
            Self::Gemini => "GOOGLE_GEMINI_BASE_URL",
            Self::Bedrock => "ANTHROPIC_BEDROCK_BASE_URL",
        }
    }

    #[must_use]
    pub const fn default_url(self) -> &'static str {
        match self {
            Self::Anthropic => "https://api.anthropic.com",
            Self::OpenAi => "https://api.openai.com/v1",
            Self::Gemini => "https://generativelanguage.googleapis.com",
            Self::Bedrock => "https://bedrock-runtime.us-east-1.amazonaws.com",
        }
    }

    /// The variable that gets a provider's key.
    #[must_use]
    pub const fn key_variable(self) -> &'static str {
        match self {
            Self::Anthropic => "ANTHROPIC_API_KEY",
            Self::OpenAi => "OPENAI_API_KEY",
            Self::Gemini => "GEMINI_API_KEY",
            Self::Bedrock => "AWS_BEARER_TOKEN_BEDROCK",
        }
    }

    /// The variables that can hold a login. Clients use the first one that is set.
    #[must_use]
    pub const fn login_variables(self) -> &'static [&'static str] {
        match self {
            Self::Anthropic => &["ANTHROPIC_AUTH_TOKEN", "ANTHROPIC_API_KEY", SUBSCRIPTION_VARIABLE],
            Self::OpenAi => &["CODEX_API_KEY", "OPENAI_API_KEY"],
            Self::Gemini => &["GEMINI_API_KEY"],
            Self::Bedrock => &["AWS_BEARER_TOKEN_BEDROCK"],
        }
    }

    /// Includes the members of a pool, such as `ANTHROPIC_API_KEY__A`.
    #[must_use]
    pub fn is_login_variable(self, name: &str) -> bool {
        self.login_variables().contains(&name.split("__").next().unwrap_or(name))
    }

    /// The variable that carries a [`Binding`] to the host, which removes it.
    #[must_use]
    pub fn binding_variable(self) -> String {
        format!("STRATAVORE_{}_BINDING", self.name().to_uppercase())
    }
}

/// How a host reaches a stored provider. It takes the place of the runner's own network variables, which could redirect the key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Binding {
    /// Variables such as `HTTPS_PROXY` and `NODE_EXTRA_CA_CERTS`.
    pub network: BTreeMap<String, String>,
    /// Send the key as a bearer token, whichever header the API normally uses.
    pub uses_bearer: bool,
}

impl Binding {
    const BEARER_LINE: &str = "bearer";

    /// One line for each setting. Line breaks in a value become spaces, so that a value cannot add a setting.
    #[must_use]
    pub fn encode(&self) -> String {
        let network = self.network.iter().map(|(name, value)| format!("{name}={}", value.replace('\n', " ")));
        Vec::from_iter(network.chain(self.uses_bearer.then(|| Self::BEARER_LINE.into()))).join("\n")
    }

    #[must_use]
    pub fn decode(text: &str) -> Self {
        let pairs = text.lines().filter_map(|line| line.split_once('='));
        Self {
            network: pairs.map(|(name, value)| (name.into(), value.into())).collect(),
            uses_bearer: text.lines().any(|line| line == Self::BEARER_LINE),
        }
    }
}
