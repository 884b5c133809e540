//! Rewrites headers in both directions (X11, X12).
//!
//! The application sees a browser at `http://localhost:PORT` and no proxy, which development servers accept without
//! configuration. `X-Forwarded-Host` or `X-Forwarded-Proto` would contradict the rewritten `Origin`, and fail their CSRF checks.

use http::request::Parts;
use http::{HeaderMap, HeaderValue};

use crate::guard;
use crate::servers::{Server, Servers, after};
use crate::site::RESERVED_PREFIX;

// In these lists, a name that ends with `-` is a prefix.
const HOP_BY_HOP: &[&str] =
    &["connection", "keep-alive", "proxy-", "te", "trailer", "transfer-encoding", "upgrade"];
/// What reverse proxies say about the visitor and the original request.
const FROM_PROXIES: &[&str] = &[
    "forwarded",
    "x-forwarded-",
    "x-real-ip",
    "x-original-",
    "x-scheme",
    "x-auth-request-",
    "x-amzn-oidc-",
    "x-goog-iap-",
    "cf-access-",
];
/// Commands to the operator's reverse proxy or CDN.
const TO_PROXIES: &[&str] =
    &["x-accel-", "x-sendfile", "surrogate-", "cdn-cache-control", "cloudflare-cdn-cache-control"];
/// These open the preview to other origins, affect other previews, or outlast the result. Network error logging would also report
/// addresses with tickets.
const BEYOND_THE_PREVIEW: &[&str] = &[
    "access-control-",
    "timing-allow-origin",
    "clear-site-data",
    "alt-svc",
    "strict-transport-security",
    "nel",
    "report-to",
    "expires",
];
const API_TOKEN_PREFIX: &str = "sva1.";

pub(crate) fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

fn lines(headers: &HeaderMap, name: &str) -> Vec<String> {
    headers.get_all(name).iter().map(|line| String::from_utf8_lossy(line.as_bytes()).into_owned()).collect()
}

pub(crate) fn append(headers: &mut HeaderMap, name: &'static str, value: &str) {
    if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
        headers.append(name, value);
    }
}

pub(crate) fn set(headers: &mut HeaderMap, name: &'static str, value: &str) {
    headers.remove(name);
    append(headers, name, value);
}

/// Replaces each value of a header, and removes those for which `change` returns `None`.
fn edit(headers: &mut HeaderMap, name: &'static str, change: impl Fn(&str) -> Option<String>) {
    let old = lines(headers, name);
    headers.remove(name);
    for value in old.iter().filter_map(|line| change(line)) {
        append(headers, name, &value);
    }
}

/// Copies the end-to-end headers that are in none of the lists.
fn copy_without(headers: &HeaderMap, lists: &[&[&str]]) -> HeaderMap {
    let connection = lines(headers, "connection").join(",").to_ascii_lowercase();
    let mut copy = HeaderMap::new();
    for (name, value) in headers {
        let word = name.as_str();
        let mut patterns = lists.iter().copied().flatten().chain(HOP_BY_HOP).copied();
        let is_listed =
            patterns.any(|pattern| word == pattern || (pattern.ends_with('-') && word.starts_with(pattern)));
        if !is_listed && !connection.split(',').any(|option| option.trim() == word) {
            copy.append(name.clone(), value.clone());
        }
    }
    if headers.contains_key("transfer-encoding") {
        copy.remove("content-length");
    }
    copy
}

/// Each `NAME=VALUE` of a request's cookies. HTTP/2 spreads them over several headers.
pub(crate) fn cookie_pairs(headers: &HeaderMap) -> Vec<String> {
    let all = lines(headers, "cookie").join(";");
    all.split(';').map(str::trim).filter(|pair| !pair.is_empty()).map(str::to_owned).collect()
}

/// Browsers send the nameless cookie `=a=b` back as `a=b`, so a leading `=` does not count.
fn is_reserved_cookie(pair: &str) -> bool {
    let pair = pair.trim_start_matches(['=', ' ', '\t']).to_ascii_lowercase();
    pair.trim_start_matches("__host-").trim_start_matches("__secure-").starts_with("stratavore")
}

/// As on `localhost`, a cookie for the path `/` is shared by all servers. Any other path gets its server's `prefix`.
fn host_only_cookie(line: &str, prefix: &str) -> Option<String> {
    let mut parts = line.split(';');
    let pair = parts.next().filter(|pair| !is_reserved_cookie(pair))?;
    let attributes = parts.filter_map(|part| {
        let (name, value) = part.split_once('=').unwrap_or((part, ""));
        let path = value.trim();
        match name.trim().to_ascii_lowercase().as_str() {
            "domain" => None,
            "path" if path.starts_with('/') && path != "/" => Some(format!("{name}={prefix}{path}")),
            _ => Some(part.to_owned()),
        }
    });
    Some(std::iter::once(pair.to_owned()).chain(attributes).collect::<Vec<_>>().join(";"))
}

pub(crate) fn is_websocket(headers: &HeaderMap) -> bool {
    text(headers, "upgrade").is_some_and(|protocol| protocol.eq_ignore_ascii_case("websocket"))
}

pub(crate) fn set_websocket(headers: &mut HeaderMap) {
    set(headers, "connection", "Upgrade");
    set(headers, "upgrade", "websocket");
}

pub(crate) fn is_navigation(headers: &HeaderMap) -> bool {
    match text(headers, "sec-fetch-mode") {
        Some(mode) => mode == "navigate",
        None => text(headers, "accept").is_some_and(|accept| accept.contains("text/html")),
    }
}

/// Keeps other origins from framing or embedding a response, and from holding a reference to its window.
pub(crate) fn isolate(headers: &mut HeaderMap) {
    // Browsers enforce this policy in addition to the application's own.
    append(headers, "content-security-policy", "frame-ancestors 'self'");
    set(headers, "cross-origin-resource-policy", "same-origin");
    set(headers, "cross-origin-opener-policy", "same-origin");
    set(headers, "origin-agent-cluster", "?1");
}

/// Translates between a preview's public origin and one instance of its application.
pub(crate) struct Rewriter<'a> {
    pub(crate) origin: &'a str,
    pub(crate) instance_id: &'a str,
    pub(crate) servers: &'a Servers,
    /// The one that gets the request.
    pub(crate) server: &'a Server,
}

impl Rewriter<'_> {
    pub(crate) fn request(&self, request: &Parts) -> HeaderMap {
        // Files of two results can have the same date, so only entity tags validate the browser's cache.
        let unwanted: &[&str] = &["cookie", "stratavore-", "expect", "if-modified-since"];
        let mut headers = copy_without(&request.headers, &[FROM_PROXIES, unwanted]);
        set(&mut headers, "host", &self.server.authority());
        // As on a developer's machine, an API sees the origin of the front end that calls it.
        let referer = text(&request.headers, "referer").and_then(|url| after(url, self.origin));
        let (caller, path) = self.servers.route(referer.unwrap_or("/"));
        let caller = format!("http://{}", caller.authority());
        edit(&mut headers, "origin", |origin| {
            Some(if origin == self.origin { caller.clone() } else { origin.to_owned() })
        });
        edit(&mut headers, "referer", |_| {
            referer.filter(|path| !path.starts_with(RESERVED_PREFIX)).map(|_| format!("{caller}{path}"))
        });
        if guard::wants_document(&request.headers) {
            // A script cannot be added to a compressed page.
            set(&mut headers, "accept-encoding", "identity");
        }
        edit(&mut headers, "authorization", |value| {
            let is_ours = value.split_whitespace().any(|word| word.starts_with(API_TOKEN_PREFIX));
            (!is_ours).then(|| value.to_owned())
        });
        let mut cookies = cookie_pairs(&request.headers);
        cookies.retain(|pair| !is_reserved_cookie(pair));
        if !cookies.is_empty() {
            set(&mut headers, "cookie", &cookies.join("; "));
        }
        // Another instance's tag keeps its mark, and so matches nothing.
        let mark = format!("@{}", self.instance_id);
        for name in ["if-none-match", "if-match", "if-range"] {
            edit(&mut headers, name, |tags| Some(tags.replace(&mark, "")));
        }
        if is_websocket(&request.headers) {
            set_websocket(&mut headers);
        }
        headers
    }

    pub(crate) fn response(&self, original: &HeaderMap) -> HeaderMap {
        let mut headers = copy_without(original, &[TO_PROXIES, BEYOND_THE_PREVIEW]);
        edit(&mut headers, "set-cookie", |line| host_only_cookie(line, &self.server.prefix));
        for name in ["location", "content-location"] {
            edit(&mut headers, name, |url| Some(self.public_url(url)));
        }
        edit(&mut headers, "etag", |tag| {
            Some(match tag.strip_suffix('"') {
                Some(start) => format!("{start}@{}\"", self.instance_id),
                None => format!("{tag}@{}", self.instance_id),
            })
        });
        // The next result has the same addresses, and a shared cache would skip the access check.
        let is_unstored =
            lines(original, "cache-control").join(",").to_ascii_lowercase().contains("no-store");
        set(&mut headers, "cache-control", if is_unstored { "no-store" } else { "private, no-cache" });
        if !headers.contains_key("content-length") {
            // Otherwise nginx holds back server-sent events and other streams.
            set(&mut headers, "x-accel-buffering", "no");
        }
        append(&mut headers, "content-security-policy", &guard::policy(self.origin));
        isolate(&mut headers);
        headers
    }

    fn public_url(&self, url: &str) -> String {
        if url.starts_with('/') && !url.starts_with("//") {
            return format!("{}{url}", self.server.prefix);
        }
        self.servers.path_of(url).map_or_else(|| url.to_owned(), |path| format!("{}{path}", self.origin))
    }
}
