//! The model proxy's connection to the provider: HTTP clients, and the headers that are rewritten. Runners hold only encrypted
//! (sealed) API keys, which are replaced by the real ones here.

use std::time::Duration;

use http::header::{ACCEPT_ENCODING, AUTHORIZATION};
use http::{HeaderMap, HeaderValue};
use reqwest::{Certificate, Client, NoProxy, Proxy};

use crate::route::{Endpoint, Network, Route, SEALED_KEY_PREFIX};

const CONNECT: Duration = Duration::from_secs(30);
/// The read timeout. Providers end a non-streaming response after ten minutes.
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

/// Builds a client that follows no redirects, which would send the key elsewhere, and makes no retries, which would not be
/// counted.
pub(crate) fn client(network: &Network) -> reqwest::Result<Client> {
    let mut builder = Client::builder()
        .redirect(reqwest::redirect::Policy::none())
        .retry(reqwest::retry::never())
        .connect_timeout(CONNECT)
        .read_timeout(READ_TIMEOUT)
        .no_proxy();
    if !network.proxy.is_empty() {
        builder =
            builder.proxy(Proxy::all(&network.proxy)?.no_proxy(NoProxy::from_string(&network.no_proxy)));
    }
    // A missing CA file is ignored, as the agent programs do.
    let file = Some(std::path::Path::new(&network.ca_file)).filter(|path| path.is_file());
    let bundle = file.and_then(|path| std::fs::read(path).ok());
    let extra = Certificate::from_pem_bundle(bundle.as_ref().unwrap_or(&network.ca_bundle))?;
    if network.tls { builder.tls_certs_merge(extra) } else { builder.tls_certs_only(extra) }.build()
}

/// Removes the hop-by-hop headers.
pub(crate) fn end_to_end(mut headers: HeaderMap) -> HeaderMap {
    for name in HOP_BY_HOP_HEADERS {
        headers.remove(name);
    }
    headers
}

/// Substitutes the real keys; returns whether there was one. None if a key belongs to another runner.
pub(crate) fn authorize(headers: &mut HeaderMap, route: &Route, endpoint: &Endpoint) -> Option<bool> {
    // A compressed answer could not be counted.
    headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    let mut has_key = false;
    // Keys are substituted in no other header, since a provider may quote other headers in an error.
    for (name, scheme) in [("x-api-key", ""), ("authorization", "Bearer ")] {
        let reported = headers.get(name).and_then(|value| value.to_str().ok()?.strip_prefix(scheme));
        if let Some(sealed) = reported.filter(|reported| reported.starts_with(SEALED_KEY_PREFIX)) {
            let mut value =
                HeaderValue::try_from(format!("{scheme}{}", route.open(endpoint, sealed)?)).ok()?;
            value.set_sensitive(true);
            headers.insert(name, value);
            has_key = true;
        }
    }
    Some(has_key)
}

pub(crate) fn is_subscription(headers: &HeaderMap) -> bool {
    let is_login =
        headers.get(AUTHORIZATION).is_some_and(|value| value.as_bytes().starts_with(b"Bearer sk-ant-oat"));
    is_login && !headers.contains_key("x-api-key")
}
