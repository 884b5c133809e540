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
    pub(crate) fn objection(
        self,
        path: &str,
        query: Option<&str>,
        headers: &HeaderMap,
        body: &[u8],
    ) -> Option<&'static str> {
        let mut keys = ["x-api-key", "authorization", "api-key", "x-goog-api-key", "cookie"]
            .into_iter()
            .flat_map(|name| headers.get_all(name));
        let is_placeholder = |key: &[u8]| {
            key.strip_prefix(b"Bearer ").unwrap_or(key).starts_with(ENCRYPTED_KEY_PREFIX.as_bytes())
        };
        // A body that cannot be read here might still be read by the provider.
        let is_harmless =
            || body.is_empty() || serde_json::from_slice(body).is_ok_and(|json| !reaches_web(&json));
        // Google and AWS also take credentials in the query.
        let has_key_in_query = query.unwrap_or_default().split(['&', ';']).any(|parameter| {
            let name = parameter.split('=').next().unwrap_or_default().to_lowercase();
            name.contains(['%', '$'])
                || name.ends_with("key")
                || name.ends_with("_token")
                || name.starts_with("x-amz-")
        });
        // The ID of a Bedrock model has an escaped colon or slash.
        if path.contains("..") || path.replace("%3A", ":").replace("%2F", "/").contains(['%', '\\']) {
            Some("a sandbox reaches only the provider's own paths")
        } else if !self.allows_other_keys
            && (has_key_in_query || !keys.all(|key| is_placeholder(key.as_bytes())))
        {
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
        // Gemini and Bedrock name the kind of a tool by a key.
        let is_local = |key: &String| {
            ["functionDeclarations", "function_declarations", "toolSpec", "cachePoint"]
                .contains(&key.as_str())
        };
        let is_hosted = kind.is_empty()
            && tool.get("name").is_none()
            && tool.as_object().is_some_and(|fields| !fields.keys().all(is_local));
        is_hosted || kind.starts_with("web_") || kind.starts_with("mcp") || tool.get("server_url").is_some()
    };
    fields.iter().any(|(key, field)| match key.as_str() {
        "tools" => field.as_array().map_or_else(|| is_web_tool(field), |tools| tools.iter().any(is_web_tool)),
        "mcp_servers" => field.as_array().is_none_or(|servers| !servers.is_empty()),
        "web_search_options" | "s3Location" => true,
        "url" => kind == "url",
        "image_url" | "file_url" | "fileUri" | "file_uri" => is_url(field),
        // What the model has written for a tool of the coding agent, and the schemas of answers.
        "input" if kind == "tool_use" => false,
        "schema" | "functionCall" | "responseJsonSchema" => false,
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
            Confinement::default().objection("v1/messages", None, &headers, body.as_bytes()).is_some()
        };
        let own = ("authorization", "Bearer sk-stratavore-a");
        assert!(!objection(&[own], "{}") && objection(&[("x-api-key", "sk-ant-other")], "{}"));
        assert!(objection(&[own, ("x-api-key", "sk-ant-other")], "{}") && objection(&[own], "not JSON"));
        assert!(objection(&[("x-goog-api-key", "other")], "{}"));
        for (path, query, is_refused) in [
            ("../admin", "", true),
            ("%2E%2E/a", "", true),
            ("a", "alt=sse&key=k", true),
            ("a", "%6Bey=k", true),
            ("a", "X-Amz-Credential=k", true),
            ("model/v1%3A0/invoke", "alt=sse", false),
        ] {
            assert_eq!(
                Confinement::default().objection(path, Some(query), &HeaderMap::new(), b"").is_some(),
                is_refused,
                "{path}?{query}"
            );
        }

        let message = |block: Value| json!({"messages": [{"role": "user", "content": [block]}]});
        for refused in [
            json!({"tools": [{"functionDeclarations": [], "googleSearch": {}}]}),
            json!({"tools": {"url_context": {}}}),
            json!({"contents": [{"parts": [{"fileData": {"fileUri": "https://e.test"}}]}]}),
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
            json!({"tools": [{"functionDeclarations": [{"name": "web_fetch"}]}]}),
            json!({"tools": [{"name": "WebFetch", "input_schema": {"properties": {"image_url": "x"}}}], "mcp_servers": []}),
            message(json!({"type": "tool_use", "input": {"type": "url", "url": "https://e.test"}})),
            message(json!({"type": "input_image", "image_url": "data:image/png;base64,AA"})),
        ] {
            assert!(!objection(&[own], &allowed.to_string()), "{allowed}");
        }
    }
}
