//! Keeps a sandbox from using the model's provider as a way out (rule X3 in docs/internals/protocol.md). With another person's key a request
//! leaves its data in that person's account, and with a web tool the provider fetches any URL for it.

use http::HeaderMap;
use prost::Message;
use serde_json::Value;

use crate::route::ENCRYPTED_KEY_PREFIX;

/// Marks the route of a sandbox, which gets a placeholder for every login.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Confinement {
    #[prost(bool, tag = "1")]
    pub allows_other_keys: bool,
    #[prost(bool, tag = "2")]
    pub allows_web_tools: bool,
}

impl Confinement {
    /// Why the request is refused, if it is.
    pub(crate) fn objection(self, path: &str, headers: &HeaderMap, body: &[u8]) -> Option<&'static str> {
        let mut keys = ["x-api-key", "authorization", "api-key", "cookie"]
            .into_iter()
            .flat_map(|name| headers.get_all(name));
        let is_placeholder = |key: &[u8]| {
            key.strip_prefix(b"Bearer ").unwrap_or(key).starts_with(ENCRYPTED_KEY_PREFIX.as_bytes())
        };
        // A body that cannot be read here might still be read by the provider.
        let is_harmless =
            || body.is_empty() || serde_json::from_slice(body).is_ok_and(|json| !reaches_web(&json));
        if path.contains("..") || path.contains(['%', '\\']) {
            Some("a sandbox reaches only the provider's own paths")
        } else if !self.allows_other_keys && !keys.all(|key| is_placeholder(key.as_bytes())) {
            Some(
                "a sandbox may use only the key that it was given; a person can change that with `stratavore projects set --allow @host-login`",
            )
        } else if !self.allows_web_tools && !is_harmless() {
            Some(
                "a sandbox may not make the provider search or fetch the web; a person can allow that with `stratavore projects set --allow @web-tools`",
            )
        } else {
            None
        }
    }
}

fn reaches_web(value: &Value) -> bool {
    let Value::Object(fields) = value else {
        return value.as_array().is_some_and(|items| items.iter().any(reaches_web));
    };
    let kind = value["type"].as_str().unwrap_or_default();
    let is_url = |text: &Value| {
        text.as_str().or_else(|| text["url"].as_str()).is_some_and(|url| !url.starts_with("data:"))
    };
    let is_web_tool = |tool: &Value| {
        let kind = tool["type"].as_str().unwrap_or_default();
        kind.starts_with("web_") || kind.starts_with("mcp") || tool.get("server_url").is_some()
    };
    fields.iter().any(|(key, field)| match key.as_str() {
        "tools" => field.as_array().is_some_and(|tools| tools.iter().any(is_web_tool)),
        "mcp_servers" => field.as_array().is_none_or(|servers| !servers.is_empty()),
        "web_search_options" => true,
        "url" => kind == "url",
        "image_url" | "file_url" => is_url(field),
        // What the model has written for a tool of the coding agent, and the schemas of answers.
        "input" if kind == "tool_use" => false,
        "schema" => false,
        _ => reaches_web(field),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn x3_a_sandbox_brings_no_key_of_its_own_and_sends_the_provider_nowhere() {
        let objection = |keys: &[(&'static str, &str)], body: &str| {
            let headers = keys
                .iter()
                .map(|(name, key)| (http::HeaderName::from_static(name), key.parse().unwrap()))
                .collect();
            Confinement::default().objection("v1/messages", &headers, body.as_bytes()).is_some()
        };
        let own = ("authorization", "Bearer sk-stratavore-a");
        assert!(!objection(&[own], "{}") && objection(&[("x-api-key", "sk-ant-other")], "{}"));
        assert!(objection(&[own, ("x-api-key", "sk-ant-other")], "{}") && objection(&[own], "not JSON"));
        assert!(Confinement::default().objection("../admin", &HeaderMap::new(), b"").is_some());

        let message = |block: Value| json!({"messages": [{"role": "user", "content": [block]}]});
        for refused in [
            json!({"tools": [{"type": "web_search_20250305"}]}),
            json!({"requests": [{"params": {"tools": [{"type": "web_fetch_20250910"}]}}]}),
            json!({"tools": [{"type": "mcp", "server_url": "https://e.test"}]}),
            json!({"mcp_servers": [{"url": "https://e.test"}]}),
            message(json!({"type": "image", "source": {"type": "url", "url": "https://e.test"}})),
            message(json!({"type": "image_url", "image_url": {"url": "https://e.test"}})),
        ] {
            assert!(objection(&[own], &refused.to_string()), "{refused}");
        }
        for allowed in [
            json!({"tools": [{"name": "WebFetch", "input_schema": {"properties": {"image_url": "x"}}}], "mcp_servers": []}),
            message(json!({"type": "tool_use", "input": {"type": "url", "url": "https://e.test"}})),
            message(json!({"type": "input_image", "image_url": "data:image/png;base64,AA"})),
        ] {
            assert!(!objection(&[own], &allowed.to_string()), "{allowed}");
        }
    }
}
