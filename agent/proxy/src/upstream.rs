//! The model proxy's connection to the provider of an AI model: the HTTP client, and the rewriting of headers.
//!
//! The proxy forwards the requests of runners, and counts the model tokens that they use. Runners hold only encrypted API keys,
//! which this module replaces with the real keys.

use http::header::{ACCEPT_ENCODING, AUTHORIZATION};
use http::{HeaderMap, HeaderValue};
use stratavore_proto::v1::UsageItem;

use crate::route::{ENCRYPTED_KEY_PREFIX, Endpoint, Route, hash};
const HOP_BY_HOP_HEADERS: [&str; 10] = [
    "connection",
    "content-length",
    "expect",
    "host",
    "keep-alive",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
];

pub(crate) fn without_hop_by_hop_headers(mut headers: HeaderMap) -> HeaderMap {
    for name in HOP_BY_HOP_HEADERS {
        headers.remove(name);
    }
    headers
}

/// Replaces each encrypted API key in the headers with the real key, and asks for an uncompressed response. `route` holds the
/// runner's proxy settings, including the means to decrypt its keys. `endpoint` is where the request goes; a key can be decrypted
/// only for the URL for which it was encrypted.
///
/// Returns whether a key was replaced. Returns `None` if a key is unusable, for example because it was encrypted for another
/// runner.
pub(crate) fn insert_real_api_keys(
    headers: &mut HeaderMap,
    route: &Route,
    endpoint: &Endpoint,
) -> Option<bool> {
    // The proxy could not read the token usage from a compressed response.
    headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    let mut replaced_key = false;
    // Only these headers get the real key. A provider might repeat other headers in an error message, which the runner
    // would see.
    for (name, scheme) in [("authorization", "Bearer "), ("x-api-key", ""), ("x-goog-api-key", "")] {
        let sent_key = headers.get(name).and_then(|value| value.to_str().ok()?.strip_prefix(scheme));
        if let Some(encrypted) = sent_key.filter(|key| key.starts_with(ENCRYPTED_KEY_PREFIX)) {
            let key = route.decrypt_api_key(endpoint, encrypted)?;
            headers.remove(name);
            let (name, scheme) =
                if endpoint.uses_bearer { ("authorization", "Bearer ") } else { (name, scheme) };
            let mut value = HeaderValue::try_from(format!("{scheme}{key}")).ok()?;
            value.set_sensitive(true);
            headers.insert(name, value);
            replaced_key = true;
        }
    }
    Some(replaced_key)
}

/// The account that pays for a request. `has_routes_key` is what [`insert_real_api_keys`] has returned.
pub(crate) fn payment(
    headers: &HeaderMap,
    endpoint: &Endpoint,
    has_routes_key: bool,
    is_confined: bool,
) -> UsageItem {
    let text_of = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let (api_key, bearer) = (text_of("x-api-key"), text_of(AUTHORIZATION.as_str()));
    // In a sandbox, a subscription's token has a placeholder too.
    let subscription = (!has_routes_key || is_confined)
        && !endpoint.has_no_subscription
        && api_key.is_none()
        && bearer.is_some_and(|token| token.starts_with("Bearer sk-ant-oat"));
    // The program has brought another key than the one that it was given, such as a repository's.
    let is_foreign = !has_routes_key && !subscription && !endpoint.account.starts_with("login@");
    let account = match api_key.or(bearer).filter(|_| is_foreign) {
        Some(key) => format!("program:{}", &hash([&endpoint.url, key])[..8]),
        None => endpoint.account.clone(),
    };
    UsageItem { account, subscription, ..UsageItem::default() }
}
