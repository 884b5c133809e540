//! Decides whether a failure is the task's own, is transient, or needs a person.

use serde::{Deserialize, Serialize};

use crate::provider_error::ProviderError;

/// What was observed when something failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Symptom {
    /// A server answered with this HTTP status.
    Status(u16),
    /// A connection failed, broke or timed out, or a response ended with a server error.
    NoResponse,
    /// The account has no credit or quota left. OpenAI reports that with the status of a rate limit.
    NoCredit,
    /// The model proxy has seen the provider's answer.
    Seen(Cause),
    /// Nothing points to a service outside the task.
    #[default]
    Other,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    Own,
    Transient,
    NeedsPerson,
}

/// Why a model request has failed. The cluster chooses its advice by this.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    Outage,
    Key,
    Credit,
    /// The conversation does not fit the context window.
    Context,
    /// The model is unknown or retired.
    Model,
    /// The provider does not accept something in the conversation.
    Rejected,
    /// Such as a wrong URL or a budget of the cluster. Also stands for a word of a later release.
    #[serde(other)]
    Other,
}

impl Cause {
    pub(crate) const fn of_status(status: u16) -> Option<Self> {
        Some(match status {
            401 | 403 | 407 | 511 => Self::Key,
            402 => Self::Credit,
            404 | 410 => Self::Model,
            413 => Self::Context,
            400 | 422 => Self::Rejected,
            // The server does not implement the request, and waiting will not change that.
            501 | 505 => Self::Other,
            408 | 409 | 425 | 429 | 500..=599 => Self::Outage,
            _ => return None,
        })
    }

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Outage => "outage",
            Self::Key => "key",
            Self::Credit => "credit",
            Self::Context => "context",
            Self::Model => "model",
            Self::Rejected => "rejected",
            Self::Other => "other",
        }
    }
}

impl Symptom {
    pub const fn cause(self) -> Option<Cause> {
        match self {
            Self::Status(status) => Cause::of_status(status),
            Self::NoResponse => Some(Cause::Outage),
            Self::NoCredit => Some(Cause::Credit),
            Self::Seen(cause) => Some(cause),
            Self::Other => None,
        }
    }

    pub const fn classify(self) -> Class {
        match self.cause() {
            Some(Cause::Key | Cause::Credit) => Class::NeedsPerson,
            Some(Cause::Outage) => Class::Transient,
            Some(Cause::Context | Cause::Model | Cause::Rejected | Cause::Other) | None => Class::Own,
        }
    }

    /// Prefers what the proxy has seen to the coding agent's summary, which is `self` with its `error`.
    pub(crate) fn corrected(self, error: String, seen: Option<ProviderError>) -> (Self, String) {
        let Some(ProviderError { cause, message }) = seen else { return (self, error) };
        match (cause, self) {
            // Anthropic's empty account is a bad request without a code, which Claude Code recognises.
            (Some(Cause::Rejected), Self::NoCredit) | (None, _) => (self, message),
            (Some(cause), _) => (Self::Seen(cause), message),
        }
    }

    pub(crate) fn from_status(status: &serde_json::Value) -> Option<Self> {
        let status = u16::try_from(status.as_u64()?).ok()?;
        (400..600).contains(&status).then_some(Self::Status(status))
    }

    /// Reads an error message of Claude Code, from its output or its transcript.
    pub(crate) fn from_claude(line: &serde_json::Value) -> Self {
        let status =
            ["api_error_status", "apiErrorStatus"].iter().find_map(|key| Self::from_status(&line[key]));
        match line["error"].as_str() {
            Some("billing_error") => Self::NoCredit,
            // Without any login, it sends no request, and so has no status.
            Some("authentication_failed") => status.unwrap_or(Self::Status(401)),
            Some("server_error" | "overloaded" | "rate_limit") => status.unwrap_or(Self::NoResponse),
            _ => status.unwrap_or_default(),
        }
    }

    /// Reads the error of a Codex turn. The transcript has names in snake case, and the app server in camel case.
    pub(crate) fn from_codex(error: &serde_json::Value) -> Self {
        let info = error.get("codex_error_info").unwrap_or_else(|| &error["codexErrorInfo"]);
        let variant = info.as_object().and_then(|variant| variant.iter().next());
        let status = variant.and_then(|(_, fields)| fields.as_object()?.values().find_map(Self::from_status));
        let name = variant.map(|(name, _)| name.as_str()).or_else(|| info.as_str()).unwrap_or_default();
        status.unwrap_or_else(|| match name.replace('_', "").to_lowercase().as_str() {
            "usagelimitexceeded" => Self::NoCredit,
            "unauthorized" => Self::Status(401),
            "badrequest" => Self::Status(400),
            "contextwindowexceeded" => Self::Status(413),
            "ratelimitexceeded" => Self::Status(429),
            "internalservererror" => Self::Status(500),
            "serveroverloaded" => Self::Status(503),
            "httpconnectionfailed"
            | "responsestreamconnectionfailed"
            | "responsestreamdisconnected"
            | "responsetoomanyfailedattempts" => Self::NoResponse,
            _ => Self::Other,
        })
    }

    /// Reads the error of one of OpenCode's messages.
    pub(crate) fn from_opencode(error: &serde_json::Value) -> Self {
        let data = &error["data"];
        let body = data["responseBody"].as_str().and_then(|body| body.parse::<serde_json::Value>().ok());
        match Self::from_status(&data["statusCode"]) {
            _ if body.is_some_and(|body| body["error"]["code"] == "insufficient_quota") => Self::NoCredit,
            Some(status) => status,
            None if data["isRetryable"] == true => Self::NoResponse,
            None => Self::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::Class::{NeedsPerson, Own, Transient};
    use super::*;

    #[test]
    fn the_errors_of_each_coding_agent_are_classified() {
        let claude = |line| Symptom::from_claude(&line);
        let codex = |info| Symptom::from_codex(&json!({"codex_error_info": info}));
        let opencode = |data| Symptom::from_opencode(&json!({"name": "APIError", "data": data}));
        let no_quota = json!({"error": {"code": "insufficient_quota"}}).to_string();
        let cases = [
            (claude(json!({"error": "server_error", "api_error_status": 529})), Transient),
            (claude(json!({"error": "rate_limit", "apiErrorStatus": 429})), Transient),
            (claude(json!({"error": "server_error", "api_error": "connection_failed"})), Transient),
            (claude(json!({"error": "server_error", "api_error_status": 501})), Own),
            (claude(json!({"error": "unknown", "api_error_status": 402})), NeedsPerson),
            (claude(json!({"error": "billing_error", "api_error_status": 400})), NeedsPerson),
            (claude(json!({"error": "authentication_failed"})), NeedsPerson),
            (claude(json!({"error": "invalid_request", "api_error_status": 400})), Own),
            (codex(json!({"response_too_many_failed_attempts": {"http_status_code": 429}})), Transient),
            (codex(json!({"httpConnectionFailed": {"httpStatusCode": null}})), Transient),
            (codex(json!({"http_connection_failed": {"http_status_code": 401}})), NeedsPerson),
            (codex(json!({"http_connection_failed": {"http_status_code": 404}})), Own),
            (codex(json!("internal_server_error")), Transient),
            (codex(json!("usage_limit_exceeded")), NeedsPerson),
            (codex(json!("other")), Own),
            (opencode(json!({"statusCode": 529, "isRetryable": true})), Transient),
            (opencode(json!({"isRetryable": true})), Transient),
            (opencode(json!({"statusCode": 429, "responseBody": no_quota})), NeedsPerson),
            (opencode(json!({"statusCode": 400})), Own),
        ];
        for (row, (symptom, class)) in cases.into_iter().enumerate() {
            assert_eq!(symptom.classify(), class, "row {row}: {symptom:?}");
        }
    }
}
