//! What all REST requests share: validation, logins, redirects, pages, ETags and the rate headers.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use serde_json::{Value, json};

use super::logins::{APP_USER, Login};
use super::{Call, Fake, Outcome, not_found, require, user};
use crate::openapi::Operation;
use crate::{Reply, Request, now};

/// It is reported and not enforced, since tests poll much faster than a real cluster.
const HOURLY_LIMIT: u64 = 5000;

impl Fake {
    pub(super) fn rest(&self, path: &str, request: &Request) -> Reply {
        let Some(operation) =
            Operation::find(&request.method, &self.by_name(path).unwrap_or_else(|| path.into()))
        else {
            return self.violation(request, "no such operation is described");
        };
        if let Err(why) = operation.check_request(request) {
            return self.violation(request, &format!("in the request, {why}"));
        }
        let Some(login) = self.state.lock().logins.of(request) else {
            return Reply::error(401, "Bad credentials");
        };
        if operation.id() == "markdown/render" {
            let markdown = request.value()["text"].clone();
            return Reply::new(
                200,
                format!(
                    "<p><img src=\"{}?jwt=signed\"></p>",
                    crate::text(&markdown).trim_start_matches("![](").trim_end_matches(')')
                ),
            );
        }
        let options = self.state.lock().options.clone();
        let call = Call { request, operation: &operation, body: request.value(), login, options };
        let mut reply = Reply::default();
        let (status, mut body) = match self.route(path, &call) {
            Ok(answer) => answer,
            Err((status @ 300..400, url)) => {
                reply = reply.with("location", &url);
                (
                    status,
                    if status == 302 {
                        Value::Null
                    } else {
                        json!({"message": "Moved Permanently", "url": url})
                    },
                )
            }
            Err((422, why)) if request.path.ends_with("/reviews") => {
                (422, json!({"message": "Unprocessable Entity", "errors": [why]}))
            }
            Err((422, why)) => {
                (422, json!({"message": "Validation Failed", "errors": [{"code": "custom", "message": why}]}))
            }
            Err((status, why)) => (status, json!({"message": why})),
        };
        if request.method == "GET" && status == 200 {
            let next = cut_page(&mut body, request);
            let hash = BuildHasherDefault::<DefaultHasher>::default()
                .hash_one((request.header("authorization"), body.to_string()));
            let etag = format!("W/\"{hash:x}\"");
            reply = reply.with("etag", &etag);
            if request.header("if-none-match") == etag {
                return self.metered(Reply { status: 304, ..reply }, &call.login);
            }
            if let Some(query) = next {
                reply = reply.with("link", format!("<{}{}?{query}>; rel=\"next\"", self.url, request.path));
            }
        }
        operation.complete(status, &mut body);
        if let Err(why) = operation.check_answer(status, &body) {
            self.violation(request, &format!("in the answer, {why}"));
        }
        let mut full = if body.is_null() { Reply::new(status, "") } else { Reply::json(status, &body) };
        full.headers.extend(reply.headers);
        self.metered(full, &call.login)
    }

    /// GitHub redirects to `/repositories/ID`, which it does not describe.
    fn by_name(&self, path: &str) -> Option<String> {
        let rest = path.strip_prefix("/repositories/")?;
        let state = self.state.lock();
        state.repositories.iter().find_map(|known| {
            Some(format!("/repos/{}{}", known.name(), rest.strip_prefix(&known.id.to_string())?))
        })
    }

    fn route(&self, path: &str, call: &Call<'_>) -> Outcome {
        let (id, writes) = (call.operation.id(), call.request.method != "GET");
        require(call.login.is_jwt == id.starts_with("apps/"), 401, "Bad credentials")?;
        let mut state = self.state.lock();
        match id {
            "meta/get" => return Ok((200, json!({}))),
            "users/get-authenticated" if call.login.user == APP_USER => {
                return Err((403, "Resource not accessible by integration".into()));
            }
            "users/get-authenticated" => return Ok((200, call.user())),
            "users/get-by-username" => return Ok((200, user(&call.argument("username")))),
            "users/list-ssh-signing-keys-for-user" => {
                return Ok((
                    200,
                    state
                        .signing_keys
                        .get(&call.argument("username"))
                        .into_iter()
                        .map(|key| json!({"key": key}))
                        .collect(),
                ));
            }
            "apps/create-installation-access-token" => return state.logins.installation_token(call),
            _ => {}
        }
        let installation = state.logins.installation;
        let name = format!("{}/{}", call.argument("owner"), call.argument("repo"));
        let repository =
            state.find(&name).filter(|found| found.is_visible_to(&call.login)).ok_or_else(not_found)?;
        if !repository.name().eq_ignore_ascii_case(&name) {
            let rest = &path["/repos/".len() + name.len()..];
            let url =
                format!("{}/api/v3/repositories/{}{rest}?{}", self.url, repository.id, call.request.query);
            return Err((if writes { 307 } else { 301 }, url.trim_end_matches('?').into()));
        }
        let permission = match id.split('/').next() {
            Some("pulls") => "pull_requests",
            Some("reactions") => "issues",
            Some("git") => "contents",
            Some(same @ ("issues" | "checks" | "actions")) => same,
            _ if id.contains("status") => "statuses",
            _ => "metadata",
        };
        require(call.login.may(permission, writes), 403, "Resource not accessible by this token")?;
        require(
            crate::text(&call.body["body"]).chars().count() <= 65536,
            422,
            "Body is too long (maximum is 65536 characters)",
        )?;
        match (id, permission) {
            ("apps/get-repo-installation", _) => Ok((
                200,
                json!({"id": installation, "app_slug": "bot", "permissions": call.options.app_permissions}),
            )),
            ("actions/download-job-logs-for-workflow-run", _) => {
                let job = call
                    .number("job_id")
                    .filter(|job| repository.log_of(*job).is_some())
                    .ok_or_else(not_found)?;
                Err((302, format!("{}/logs/{job}", self.store_url)))
            }
            (_, "issues") => repository.answer_issues(call),
            (_, "pull_requests") => repository.answer_pulls(call),
            (_, "statuses" | "checks" | "actions") => repository.answer_ci(call),
            _ => repository.answer(call),
        }
    }

    fn metered(&self, mut reply: Reply, login: &Login) -> Reply {
        if let Some(scopes) = &login.scopes {
            reply = reply.with("x-oauth-scopes", scopes);
        }
        let (mut state, hour) = (self.state.lock(), now() / 3600);
        if !state.options.has_rate_headers {
            return reply;
        }
        let used = state.logins.requests.entry((login.user.clone(), hour)).or_default();
        *used += u64::from(reply.status != 304);
        reply
            .with("x-ratelimit-limit", HOURLY_LIMIT)
            .with("x-ratelimit-used", *used)
            .with("x-ratelimit-remaining", HOURLY_LIMIT.saturating_sub(*used).max(1))
            .with("x-ratelimit-reset", (hour + 1) * 3600)
    }
}

/// Cuts a list down to the page that was asked for, and returns the query of the next one.
fn cut_page(body: &mut Value, request: &Request) -> Option<String> {
    let list = match body {
        Value::Object(fields) if fields.contains_key("total_count") => {
            fields.values_mut().find_map(Value::as_array_mut)
        }
        body => body.as_array_mut(),
    }?;
    let number = |name| request.parameter(name).and_then(|value| value.parse::<usize>().ok());
    let (size, page) = (number("per_page").unwrap_or(30).clamp(1, 100), number("page").unwrap_or(1).max(1));
    let has_more = list.len() > page * size;
    *list = list.drain(..).skip((page - 1) * size).take(size).collect();
    let next = format!("page={}", page + 1);
    let others = request.query.split('&').filter(|pair| !pair.is_empty() && !pair.starts_with("page="));
    has_more.then(|| others.chain([next.as_str()]).collect::<Vec<_>>().join("&"))
}
