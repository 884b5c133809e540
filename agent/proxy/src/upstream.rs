//! The model proxy's connection to the provider of an AI model: the HTTP client, and the rewriting of headers.
//!
//! The proxy forwards the requests of runners (the programs that the cluster runs), and counts the model tokens that they use.
//! Runners hold only encrypted API keys, which this module replaces with the real keys.

use std::time::Duration;

use http::header::{ACCEPT_ENCODING, AUTHORIZATION};
use http::{HeaderMap, HeaderValue};
use reqwest::{Certificate, Client, NoProxy, Proxy};

use crate::route::{ENCRYPTED_KEY_PREFIX, Endpoint, Network, Route};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// A little longer than the ten minutes that providers allow themselves for a non-streaming response.
const READ_TIMEOUT: Duration = Duration::from_secs(630);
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

/// Builds the HTTP client. It follows no redirects, because a redirect would send the API key elsewhere. It makes no retries,
/// because the proxy would not count their token usage.
///
/// `network` holds the settings with which the runner would have reached the provider directly. `network.proxy` is the URL of an
/// ordinary HTTP proxy, not of the model proxy.
pub(crate) fn build_client(network: &Network) -> reqwest::Result<Client> {
    let mut builder = Client::builder()
        .redirect(reqwest::redirect::Policy::none())
        .retry(reqwest::retry::never())
        .connect_timeout(CONNECT_TIMEOUT)
        .read_timeout(READ_TIMEOUT)
        .no_proxy();
    if !network.proxy.is_empty() {
        builder =
            builder.proxy(Proxy::all(&network.proxy)?.no_proxy(NoProxy::from_string(&network.no_proxy)));
    }
    // Extra root certificates are given either as a path (`ca_file`) or as the file's content (`ca_bundle`).
    // A missing CA file is not an error, because coding agents such as Claude Code also ignore a missing file.
    let ca_path = Some(std::path::Path::new(&network.ca_file)).filter(|path| path.is_file());
    let ca_file_content = ca_path.and_then(|path| std::fs::read(path).ok());
    let extra_roots = Certificate::from_pem_bundle(ca_file_content.as_ref().unwrap_or(&network.ca_bundle))?;
    // Without TLS, the system's root certificates are not needed, so they are not loaded.
    if network.tls { builder.tls_certs_merge(extra_roots) } else { builder.tls_certs_only(extra_roots) }
        .build()
}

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
    // Only these two headers get the real key. A provider might repeat other headers in an error message, which the runner
    // would see.
    for (name, scheme) in [("x-api-key", ""), ("authorization", "Bearer ")] {
        let sent_key = headers.get(name).and_then(|value| value.to_str().ok()?.strip_prefix(scheme));
        if let Some(encrypted) = sent_key.filter(|key| key.starts_with(ENCRYPTED_KEY_PREFIX)) {
            let mut value =
                HeaderValue::try_from(format!("{scheme}{}", route.decrypt_api_key(endpoint, encrypted)?))
                    .ok()?;
            value.set_sensitive(true);
            headers.insert(name, value);
            replaced_key = true;
        }
    }
    Some(replaced_key)
}

/// Whether the request authenticates with the OAuth token of a Claude subscription instead of an API key.
pub(crate) fn is_subscription(headers: &HeaderMap) -> bool {
    let has_oauth_token =
        headers.get(AUTHORIZATION).is_some_and(|value| value.as_bytes().starts_with(b"Bearer sk-ant-oat"));
    has_oauth_token && !headers.contains_key("x-api-key")
}
