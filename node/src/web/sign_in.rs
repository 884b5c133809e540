//! Single sign-on for browsers: to the identity provider and back.
//!
//! All that an attempt needs lies in a cookie, so any node can finish what another has begun.

use axum::Json;
use axum::response::{AppendHeaders, IntoResponse, Redirect, Response};
use data_encoding::BASE64URL_NOPAD;
use http::request::Parts;
use http::{HeaderName, Method, StatusCode, header};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use stratavore_model::TokenId;
use stratavore_model::identity::bearer::{DEVICE_LIFETIME_MS, short_id};
use stratavore_model::identity::sign_on::LoginDecision;
use stratavore_signon::{Challenge, Error};

use super::access::{BrowserPort, Caller, cookies, new_secret};
use super::plain_page::Page;
use super::reply::Problem;
use super::{Web, header_text, json, query_parameter};
use crate::api::bearers::hash_secret;
use crate::config::sign_on::CALLBACK_PATH;
use crate::error::{ApiError, Refusal};
use crate::notify::text::escape_html;
use crate::sign_on::{NewDevice, SignOnError};

const START_PATH: &str = "/sign-in";
/// Long enough to set up a second factor.
const ATTEMPT_SECONDS: u64 = 1800;
/// Several tabs can sign in at once. More cookies than this would outgrow a request's headers.
const ATTEMPTS_MAX: usize = 6;
const PLACE_BYTES_MAX: usize = 300;

#[derive(Serialize, Deserialize)]
struct Attempt {
    secret: String,
    /// What follows `/#/` in the address to return to. It can therefore name no other site.
    place: String,
    replaces: Option<TokenId>,
}

impl Attempt {
    fn challenge(&self) -> Challenge {
        let derive =
            |purpose: &str| BASE64URL_NOPAD.encode(&Sha256::digest(format!("{purpose} {}", self.secret)));
        Challenge { state: derive("state"), nonce: derive("nonce"), verifier: derive("verifier") }
    }

    fn all_in(parts: &Parts, port: &BrowserPort) -> Vec<Self> {
        let read = |(name, value): (&str, &str)| {
            let attempt: Self =
                serde_json::from_slice(&BASE64URL_NOPAD.decode(value.as_bytes()).ok()?).ok()?;
            (name == attempt.cookie_name(port) && is_place(&attempt.place)).then_some(attempt)
        };
        cookies(parts).filter_map(read).collect()
    }

    fn cookie_name(&self, port: &BrowserPort) -> String {
        format!("{}-attempt-{:.8}", port.cookie_name(), self.challenge().state)
    }

    /// `Lax`, because the browser comes back from another site.
    fn cookie(&self, port: &BrowserPort, max_age_s: u64) -> (HeaderName, String) {
        let value = BASE64URL_NOPAD.encode(&serde_json::to_vec(self).unwrap_or_default());
        let secure = if port.is_https() { "; Secure" } else { "" };
        (
            header::SET_COOKIE,
            format!(
                "{}={value}; Path=/; Max-Age={max_age_s}; HttpOnly; SameSite=Lax{secure}",
                self.cookie_name(port)
            ),
        )
    }
}

fn is_place(text: &str) -> bool {
    text.len() <= PLACE_BYTES_MAX && text.bytes().all(|byte| byte.is_ascii_graphic())
}

/// Such as "Firefox on Linux". Browsers also name those that they descend from, so the order matters.
fn browser_name(user_agent: &str) -> String {
    let find = |marks: &[(&str, &'static str)]| {
        marks.iter().find(|(mark, _)| user_agent.contains(mark)).map(|(_, name)| *name)
    };
    let browser =
        find(&[("Edg", "Edge"), ("Firefox", "Firefox"), ("Chrome", "Chrome"), ("Safari", "Safari")])
            .unwrap_or("A browser");
    let system = find(&[
        ("Android", "Android"),
        ("like Mac", "iOS"),
        ("Mac", "macOS"),
        ("Windows", "Windows"),
        ("Linux", "Linux"),
    ]);
    system.map_or_else(|| browser.into(), |system| format!("{browser} on {system}"))
}

fn failure_page(status: StatusCode, reason: &str, next: &str, place: &str) -> Response {
    let mut reason = escape_html(reason.trim_end_matches('.'));
    reason.get_mut(..1).into_iter().for_each(str::make_ascii_uppercase);
    let place = String::from_iter(url::form_urlencoded::byte_serialize(place.as_bytes()));
    let content = format!(
        "<p>{reason}.</p><p>Next: {}.</p><p><a href=\"{START_PATH}?to={place}\">Sign in again</a></p>",
        escape_html(next)
    );
    Page { status, title: "You are not signed in".into(), content }.into_response()
}

/// Leads a browser that has signed in to `url`, by way of the warning if there is one.
fn way_back(url: &str, warning: Option<&str>) -> Response {
    let Some(warning) = warning else { return Redirect::to(url).into_response() };
    let content = format!(
        "<p>Warning: {}.</p><p><a href=\"{}\">Continue</a></p>",
        escape_html(warning),
        escape_html(url)
    );
    Page { status: StatusCode::OK, title: "You are signed in".into(), content }.into_response()
}

fn error_page(error: SignOnError, place: &str) -> Response {
    let reason = error.to_string();
    tracing::info!(?reason, "a sign-in has failed");
    let (status, next) = match error {
        SignOnError::Off => (StatusCode::NOT_FOUND, "ask an admin for a token"),
        SignOnError::Provider(Error::Refused(_) | Error::Expired(_)) => (StatusCode::FORBIDDEN, "try again"),
        SignOnError::Provider(Error::Invalid(_)) => {
            (StatusCode::FORBIDDEN, "try again, and show this to an admin if it stays")
        }
        SignOnError::Provider(Error::Unavailable(_)) => (
            StatusCode::SERVICE_UNAVAILABLE,
            "try again later; an admin with a certificate gets in with `stratavore ui`",
        ),
        SignOnError::Cluster(error) => {
            let status = if matches!(error, ApiError::Rejected(_)) {
                StatusCode::FORBIDDEN
            } else {
                StatusCode::SERVICE_UNAVAILABLE
            };
            let refusal = Refusal::from(error);
            return failure_page(status, &refusal.message, &refusal.next, place);
        }
    };
    failure_page(status, &reason, next, place)
}

impl Web {
    /// `None` if the request is for something else.
    pub(super) async fn serve_sign_in(&self, parts: &Parts, port: &BrowserPort) -> Option<Response> {
        match (&parts.method, parts.uri.path()) {
            (&Method::GET, START_PATH) => {
                let place = query_parameter(parts, "to").filter(|place| is_place(place)).unwrap_or_default();
                Some(
                    Box::pin(self.begin_attempt(parts, port, &place))
                        .await
                        .unwrap_or_else(|error| error_page(error, &place)),
                )
            }
            (&Method::GET, CALLBACK_PATH) => {
                let state = query_parameter(parts, "state");
                let Some(attempt) = Attempt::all_in(parts, port)
                    .into_iter()
                    .find(|attempt| Some(attempt.challenge().state) == state)
                else {
                    let reason = "this sign-in was not begun in this browser, or is over";
                    return Some(failure_page(
                        StatusCode::FORBIDDEN,
                        reason,
                        "allow cookies for this site, and try again",
                        "",
                    ));
                };
                let finished = Box::pin(self.finish_attempt(parts, port, &attempt)).await;
                let response = finished.unwrap_or_else(|error| error_page(error, &attempt.place));
                Some((AppendHeaders([attempt.cookie(port, 0)]), response).into_response())
            }
            _ => None,
        }
    }

    async fn begin_attempt(
        &self,
        parts: &Parts,
        port: &BrowserPort,
        place: &str,
    ) -> Result<Response, SignOnError> {
        let replaces = port.secret_from_cookie(parts).map(|secret| short_id(&hash_secret(secret)));
        let attempt = Attempt { secret: new_secret()?, place: place.into(), replaces };
        let url = self.api.sign_on.authorization_url(attempt.challenge()).await?;
        // Browsers send the oldest cookie first.
        let abandoned = Attempt::all_in(parts, port)
            .into_iter()
            .rev()
            .skip(ATTEMPTS_MAX - 1)
            .map(|old| old.cookie(port, 0));
        let headers = AppendHeaders(abandoned.chain([attempt.cookie(port, ATTEMPT_SECONDS)]));
        Ok((headers, Redirect::to(url.as_str())).into_response())
    }

    async fn finish_attempt(
        &self,
        parts: &Parts,
        port: &BrowserPort,
        attempt: &Attempt,
    ) -> Result<Response, SignOnError> {
        let Some(code) = query_parameter(parts, "code") else {
            let reason =
                ["error_description", "error"].into_iter().find_map(|name| query_parameter(parts, name));
            return Err(Error::Refused(reason.unwrap_or_else(|| "it has sent no code".into())).into());
        };
        let secret = new_secret()?;
        let name = browser_name(header_text(parts, header::USER_AGENT));
        let device = NewDevice { key: hash_secret(&secret), name, replaces: attempt.replaces };
        let warning = self.api.sign_on.sign_in(&code, attempt.challenge(), device).await?;
        let back = way_back(&format!("{}/#/{}", port.origin, attempt.place), warning.as_deref());
        Ok((port.cookie_header(&secret, DEVICE_LIFETIME_MS / 1000), back).into_response())
    }

    /// Tells the page whether to offer single sign-on.
    pub(super) fn describe_sign_on(&self) -> Response {
        let offer = self.browser_port.as_ref().zip(self.api.sign_on.issuer());
        let offer = offer.map(|(port, issuer)| serde_json::json!({"issuer": issuer, "url": format!("{}{START_PATH}", port.origin)}));
        Json(serde_json::json!({"provider": offer})).into_response()
    }

    pub(super) async fn decide_login(&self, caller: &Caller, body: &[u8]) -> Result<Response, Problem> {
        #[derive(Deserialize)]
        struct Request {
            code: String,
            confirms: Option<bool>,
        }
        let Request { code, confirms } = json::parse(body)?;
        let decision =
            confirms.map(|confirms| if confirms { LoginDecision::Confirmed } else { LoginDecision::Refused });
        let caller = self.api.authorize(&caller.peer, "decide_login").await?;
        Ok(Json(self.api.decide_login(caller, &code, decision).await?).into_response())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_warning_is_shown_before_the_browser_goes_back() {
        assert_eq!(way_back("/#/a", None).status(), StatusCode::SEE_OTHER);
        let body = way_back("/#/a\"b", Some("no token")).into_body();
        let page = axum::body::to_bytes(body, usize::MAX).await.unwrap();
        let page = String::from_utf8_lossy(&page);
        assert!(page.contains("no token") && page.contains("href=\"/#/a&quot;b\""), "{page}");
    }
}
