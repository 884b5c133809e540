//! A preview's addresses and cookies, and which pages may send requests to it.

use http::request::Parts;
use http::{Method, StatusCode, header};
use stratavore_proto::v1::OpenPreviewRequest;
use url::form_urlencoded;
use uuid::Uuid;

use crate::headers::{cookie_pairs, text};
use crate::{Problem, Response};

/// No path with this prefix reaches the application.
pub(crate) const RESERVED_PREFIX: &str = "/.stratavore/";
/// Where a browser exchanges a ticket for a cookie.
pub const ENTER_PATH: &str = "/.stratavore/enter";
pub(crate) const STATUS_PATH: &str = "/.stratavore/status";
pub(crate) const RESTART_PATH: &str = "/.stratavore/restart";

/// What a preview shows: a session's newest result, or its base.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Target {
    pub session: Uuid,
    pub base: bool,
}

impl Target {
    /// The first label of the preview's host name.
    pub fn label(self) -> String {
        format!("{}{}", self.session.simple(), if self.base { "-base" } else { "" })
    }

    pub fn from_label(label: &str) -> Option<Self> {
        Self::parse(label, "-base").filter(|target| target.label() == label)
    }

    /// The path of the preview's link on the web UI's host.
    pub fn link_path(self) -> String {
        format!("/preview/{}{}", self.session, if self.base { "/base" } else { "" })
    }

    pub fn from_link_path(path: &str) -> Option<Self> {
        Self::parse(path.strip_prefix("/preview/")?.trim_end_matches('/'), "/base")
    }

    pub fn open_request(self) -> OpenPreviewRequest {
        OpenPreviewRequest { session: self.session.to_string(), base: self.base, restart: false }
    }

    fn parse(text: &str, base_suffix: &str) -> Option<Self> {
        let stripped = text.strip_suffix(base_suffix);
        Some(Self { session: stripped.unwrap_or(text).parse().ok()?, base: stripped.is_some() })
    }
}

/// Stratavore's own cookies on a preview's host.
#[derive(Debug, Clone, Copy)]
pub enum Cookie {
    /// Admits the browser to this preview.
    Access,
    /// Binds a ticket to the browser that asked for it.
    Nonce,
    /// The instance that served the page, so that every node serves the page's resources from the same one.
    Instance,
}

/// A preview at its own origin.
#[derive(Debug, Clone)]
pub struct Site {
    pub target: Target,
    /// As browsers write it in the `Origin` header.
    pub origin: String,
}

impl Site {
    /// Refuses service workers (X11), and every request from another origin except following a link (X12).
    pub fn check_request(&self, request: &Parts) -> Result<(), Problem> {
        let headers = &request.headers;
        if headers.contains_key("service-worker") {
            return Err(Problem::new(
                StatusCode::FORBIDDEN,
                "previews do not allow service workers, which could intercept the sign-in and serve an old result",
                "to test a service worker, run `stratavore pull` and start the application on your machine",
            ));
        }
        let source = text(headers, "sec-fetch-site");
        // A page with `Referrer-Policy: no-referrer` posts its own forms with `Origin: null`.
        let has_own_origin = headers.get_all(header::ORIGIN).iter().all(|origin| {
            origin.as_bytes() == self.origin.as_bytes() || (origin == "null" && source == Some("same-origin"))
        });
        let follows_link =
            request.method == Method::GET && text(headers, "sec-fetch-dest") == Some("document");
        if has_own_origin && (follows_link || matches!(source, None | Some("same-origin" | "none"))) {
            return Ok(());
        }
        Err(Problem::new(
            StatusCode::FORBIDDEN,
            "other sites and other previews may not send requests to this preview",
            format!("open {} in its own tab", self.origin),
        ))
    }

    /// All values of the cookie. Over plain HTTP, a script can add a second cookie of the same name.
    pub fn cookies(&self, request: &Parts, cookie: Cookie) -> Vec<String> {
        let prefix = format!("{}=", self.cookie_name(cookie));
        let pairs = cookie_pairs(&request.headers);
        pairs.iter().filter_map(|pair| pair.strip_prefix(&prefix)).map(str::to_owned).collect()
    }

    /// The cookie is `Lax`, because visitors arrive from another site.
    pub fn set_cookie(&self, response: &mut Response, cookie: Cookie, value: &str) {
        let secure = if self.is_https() { "; Secure" } else { "" };
        let line = format!("{}={value}; Path=/; HttpOnly; SameSite=Lax{secure}", self.cookie_name(cookie));
        crate::headers::append(response.headers_mut(), "set-cookie", &line);
    }

    fn cookie_name(&self, cookie: Cookie) -> String {
        let purpose = match cookie {
            Cookie::Access => "preview",
            Cookie::Nonce => "nonce",
            Cookie::Instance => "instance",
        };
        if self.is_https() {
            return format!("__Host-stratavore-{purpose}");
        }
        // Browsers share cookies between ports, and two commands can serve the same preview.
        let port = self.origin.rsplit(':').next().and_then(|port| port.parse::<u16>().ok());
        format!("stratavore-{purpose}-{}", port.unwrap_or(80))
    }

    fn is_https(&self) -> bool {
        self.origin.starts_with("https:")
    }
}

pub fn query_parameter(request: &Parts, name: &str) -> Option<String> {
    let mut pairs = form_urlencoded::parse(request.uri.query()?.as_bytes());
    pairs.find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
}

pub fn with_query(address: &str, pairs: &[(&str, &str)]) -> String {
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
    format!("{address}?{query}")
}

/// The application's path in the parameter `to`, or `/`. It cannot lead to another site.
pub fn return_path(request: &Parts) -> String {
    let is_local = |path: &String| {
        path.starts_with('/')
            && !["//", "/\\", RESERVED_PREFIX].iter().any(|prefix| path.starts_with(*prefix))
            && path.bytes().all(|byte| byte.is_ascii_graphic())
    };
    query_parameter(request, "to").filter(is_local).unwrap_or_else(|| "/".to_owned())
}
