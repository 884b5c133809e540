//! Relays Git LFS (<https://github.com/git-lfs/git-lfs/tree/main/docs/api>).
//!
//! A server answers a *batch* with a URL and headers for each object, and those often repeat the token. So they stay here, and the
//! program gets a URL of the proxy that is good for that one transfer. Only the fields that are named here are passed on.

pub(super) mod host;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, LOCATION};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use url::Url;

use super::PORT;
use super::relay::selected;
use super::remote::{Origin, Remote};
use crate::egress::address::Reach;
use crate::egress::{Body, Direction, Egress, Refusal, full_response};

/// Follows the repository in the path of a request.
pub(super) const PREFIX: &str = "info/lfs/";
const MEDIA_TYPE: &str = "application/vnd.git-lfs+json";
/// A batch has 100 objects, unless a person has chosen more.
const JSON_BYTES_MAX: usize = 8 << 20;
const TRANSFERS_MAX: usize = 8192;
const REDIRECTS_MAX: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Operation {
    Download,
    Upload,
    Verify,
}

/// Without `transfers`, a server has to use the basic kind.
#[derive(Debug, Serialize, Deserialize)]
struct BatchRequest {
    operation: Operation,
    objects: Vec<Pointer>,
    #[serde(skip_serializing_if = "Option::is_none")]
    r#ref: Option<Value>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Pointer {
    oid: String,
    #[serde(default)]
    size: u64,
}

#[derive(Debug, Deserialize)]
struct BatchResponse {
    objects: Option<Vec<Object>>,
}

#[derive(Debug, Deserialize)]
struct Object {
    #[serde(flatten)]
    pointer: Pointer,
    authenticated: Option<bool>,
    actions: Option<BTreeMap<Operation, Option<Action>>>,
    error: Option<ObjectError>,
}

#[derive(Debug, Deserialize)]
struct ObjectError {
    code: u16,
}

#[derive(Debug, Clone, Deserialize)]
struct Action {
    href: String,
    header: Option<BTreeMap<String, String>>,
}

#[derive(Debug, Clone)]
struct Transfer {
    operation: Operation,
    action: Action,
    /// The only server that gets the token, if the action has no login of its own.
    token_for: Option<Origin>,
}

/// The newest transfers that servers have offered, by number.
#[derive(Debug, Default)]
pub(super) struct Transfers(BTreeMap<u64, Transfer>);

impl Transfers {
    /// Returns the URL for the program.
    fn add(&mut self, transfer: Transfer) -> String {
        let number = self.0.last_key_value().map_or(0, |(last, _)| last + 1);
        self.0.insert(number, transfer);
        if self.0.len() > TRANSFERS_MAX {
            self.0.pop_first();
        }
        format!("http://127.0.0.1:{PORT}/lfs/{number}")
    }

    fn find(&self, path: &str) -> Option<Transfer> {
        self.0.get(&path.strip_prefix("/lfs/")?.parse().ok()?).cloned()
    }

    /// Keeps the actions of an object, and returns the object for the program.
    fn take_over(&mut self, object: Object, origin: &Origin) -> Value {
        let mut shown =
            json!({"oid": object.pointer.oid, "size": object.pointer.size, "authenticated": true});
        if let Some(ObjectError { code }) = object.error {
            let status = StatusCode::from_u16(code).unwrap_or(StatusCode::BAD_GATEWAY);
            shown["error"] =
                json!({"code": code, "message": format!("the server answers {status} for this object")});
        }
        let token_for = (object.authenticated != Some(true)).then(|| origin.clone());
        let actions =
            BTreeMap::from_iter(object.actions.into_iter().flatten().filter_map(|(operation, action)| {
                let href = self.add(Transfer { operation, action: action?, token_for: token_for.clone() });
                Some((operation, json!({"href": href})))
            }));
        if !actions.is_empty() {
            shown["actions"] = json!(actions);
        }
        shown
    }
}

/// Git LFS shows a message only if it comes in JSON.
pub(super) fn to_response(refusal: &Refusal) -> Response<Body> {
    let status = match refusal {
        // Git LFS goes on without locks after some of these, and would ask for a password after a 401.
        Refusal::GitServer { status, .. } if status.as_u16() > 401 => *status,
        _ => refusal.status(),
    };
    full_response(status, MEDIA_TYPE, json!({"message": format!("Stratavore: {refusal}")}).to_string())
}

/// `None` if the body breaks off or is too long.
async fn read_json(mut body: Body) -> Option<Vec<u8>> {
    let mut json = Vec::new();
    while let Some(frame) = body.frame().await {
        json.extend_from_slice(&frame.ok()?.into_data().unwrap_or_default());
        if json.len() > JSON_BYTES_MAX {
            return None;
        }
    }
    Some(json)
}

impl Egress {
    /// `call` follows [`PREFIX`].
    pub(super) async fn relay_lfs(
        self: &Arc<Self>,
        remote: &Remote,
        call: &str,
        request: Request<Body>,
    ) -> Result<Response<Body>, Refusal> {
        let target = &remote.origin.target;
        let (head, body) = request.into_parts();
        let body = read_json(body).await.ok_or(Refusal::NotGit)?;
        let url = format!("{}.git/{PREFIX}{call}", remote.url.trim_end_matches(".git"));
        let client = self.client(target, Reach::PublicAndLan).await?;
        let request = match (&head.method, call) {
            (&Method::POST, "objects/batch") => {
                let batch: BatchRequest = serde_json::from_slice(&body).map_err(|_| Refusal::NotGit)?;
                // A server builds its URLs from the ids.
                if !batch.objects.iter().all(|object| {
                    object.oid.len() == 64 && object.oid.bytes().all(|byte| byte.is_ascii_hexdigit())
                }) {
                    return Err(Refusal::NotGit);
                }
                if batch.operation != Operation::Download {
                    self.check_may_push()?;
                }
                client.post(&url).body(json!(batch).to_string())
            }
            (&Method::POST, "locks/verify") => client.post(&url).body(body),
            (&Method::GET, "locks") => client.get(format!("{url}?{}", head.uri.query().unwrap_or_default())),
            _ => return Err(Refusal::NotGit),
        };
        let request = request.header(ACCEPT, MEDIA_TYPE).header(CONTENT_TYPE, MEDIA_TYPE);
        let response = self
            .send(target, self.with_token(target, request.headers(selected(&head.headers, &["user-agent"]))))
            .await?;
        self.check_status(&url, response.status())?;
        let response = self.content_of(target, response);
        if call != "objects/batch" {
            return Ok(response);
        }
        let batch = read_json(response.into_body()).await.and_then(|json| serde_json::from_slice(&json).ok());
        let batch: BatchResponse =
            batch.ok_or_else(|| Refusal::unreachable(target, "its answer is no batch of Git LFS"))?;
        let mut transfers = self.git().transfers.lock();
        let objects = Vec::from_iter(
            batch.objects.into_iter().flatten().map(|object| transfers.take_over(object, &remote.origin)),
        );
        Ok(full_response(
            StatusCode::OK,
            MEDIA_TYPE,
            json!({"transfer": "basic", "objects": objects}).to_string(),
        ))
    }

    /// The remote's server has chosen the whole URL, so its storage need not be on the list.
    pub(super) async fn transfer_lfs_object(
        self: &Arc<Self>,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, Refusal> {
        let transfer =
            self.git().transfers.lock().find(request.uri().path()).ok_or(Refusal::UnknownTransfer)?;
        let (head, body) = request.into_parts();
        let (method, passed) = match transfer.operation {
            Operation::Download => (Method::GET, &["range", "user-agent"][..]),
            Operation::Upload => (Method::PUT, &["content-length", "content-type", "user-agent"][..]),
            Operation::Verify => {
                (Method::POST, &["accept", "content-length", "content-type", "user-agent"][..])
            }
        };
        let mut upload = (method != Method::GET).then_some(body);
        let first_url = Url::parse(&transfer.action.href).map_err(|_| Refusal::Malformed)?;
        let mut url = first_url.clone();
        let mut redirects_left = if upload.is_some() { 0 } else { REDIRECTS_MAX };
        loop {
            let origin =
                url.as_str().parse().ok().and_then(|uri| Origin::of(&uri)).ok_or(Refusal::Malformed)?;
            let target = &origin.target;
            self.check_has_network(target, &self.rules())?;
            let client = self
                .client(target, Reach::PublicAndLan)
                .await
                .inspect_err(|refusal| self.record(target, refusal))?;
            let mut request =
                client.request(method.clone(), url.clone()).headers(selected(&head.headers, passed));
            if url.origin() == first_url.origin() {
                let headers = transfer.action.headers();
                if !headers.contains_key(AUTHORIZATION) && transfer.token_for.as_ref() == Some(&origin) {
                    request = self.with_token(target, request);
                }
                request = request.headers(headers);
            }
            if let Some(body) = upload.take() {
                self.check_may_push()?;
                let body = self.counted(target, body.map_err(io::Error::other), Direction::Sent);
                request = request.body(self.while_alive(body.into_data_stream()));
            }
            let response = self.send(target, request).await?;
            let location =
                response.headers().get(LOCATION).and_then(|location| url.join(location.to_str().ok()?).ok());
            match location.filter(|_| response.status().is_redirection() && redirects_left > 0) {
                Some(location) => url = location,
                None => {
                    self.check_status(&origin.to_string(), response.status())?;
                    return Ok(if method == Method::GET {
                        self.content_of(target, response)
                    } else {
                        Response::default()
                    });
                }
            }
            redirects_left -= 1;
        }
    }
}

impl Action {
    /// Some servers ask for chunks, which would contradict the length that the program has sent.
    fn headers(&self) -> HeaderMap {
        let pairs =
            self.header.iter().flatten().filter(|(name, _)| !name.eq_ignore_ascii_case("transfer-encoding"));
        pairs.filter_map(|(name, value)| Some((name.parse().ok()?, value.parse().ok()?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn x5_nothing_of_a_batch_that_could_be_a_login_reaches_the_program() {
        let origin = Origin::of(&"https://hub.test".parse().unwrap()).unwrap();
        let action =
            json!({"href": "https://store.test/a?signature=HIDDEN", "header": {"Authorization": "HIDDEN"}});
        let mut transfers = Transfers::default();
        for (object, kept) in [
            (json!({"oid": "a", "size": 1, "actions": {"download": action, "verify": null}}), "/lfs/0"),
            (
                json!({"oid": "a", "size": 1, "actions": {"upload": action, "verify": action}, "_links": action}),
                "/lfs/2",
            ),
            (json!({"oid": "a", "error": {"code": 404, "message": "HIDDEN"}}), "404 Not Found"),
        ] {
            let shown = transfers.take_over(serde_json::from_value(object).unwrap(), &origin).to_string();
            assert!(shown.contains(kept) && !shown.contains("HIDDEN"), "{shown}");
        }
        assert_eq!(transfers.find("/lfs/1").unwrap().action.headers()[AUTHORIZATION], "HIDDEN");
    }
}
