//! The product's GraphQL calls. They are recognised by a word, and not parsed.

use serde_json::{Value, json};

use super::Fake;
use crate::git::Bare;
use crate::{Reply, Request, text};

/// The directory at `REVISION:PATH`, with the texts of its files.
fn tree(git: &Bare, path: &str) -> Option<Value> {
    let names = git.attempt(&["ls-tree", "--name-only", path]).ok()?;
    let entries = Vec::from_iter(names.lines().map(|name| {
        let content = git.attempt(&["cat-file", "blob", &format!("{path}/{name}")]).ok();
        json!({"name": name, "object": {"text": content}})
    }));
    Some(json!({"entries": entries}))
}

impl Fake {
    pub(super) fn graphql(&self, request: &Request) -> Reply {
        let (body, mut state) = (request.value(), self.state.lock());
        let Some(login) = state.logins.of(request).filter(|login| !login.is_jwt) else {
            return Reply::error(401, "Bad credentials");
        };
        let error = |kind: &str| {
            Reply::json(200, &json!({"data": null, "errors": [{"type": kind, "message": kind}]}))
        };
        if text(&body["query"]).contains("on Tree") {
            let mut visible = state.repositories.iter().filter(|repository| repository.is_visible_to(&login));
            let found = visible.find(|repository| repository.json()["name"] == body["variables"]["name"]);
            let Some(repository) = found else { return error("NOT_FOUND") };
            let object = tree(&repository.git, text(&body["variables"]["path"]));
            return Reply::json(200, &json!({"data": {"repository": {"object": object}}}));
        }
        let id = text(&body["variables"]["id"]);
        let own_id = id.rsplit('_').next().and_then(|id| id.parse::<u64>().ok()).unwrap_or(0);
        let has = |pull: &super::pulls::Pull| {
            pull.reviews.iter().any(|review| review["node_id"] == id)
                || (id.starts_with("PRRT_") && pull.comments.iter().any(|comment| comment["id"] == own_id))
        };
        let found = state
            .repositories
            .iter_mut()
            .filter(|repository| repository.is_visible_to(&login))
            .find_map(|repository| {
                let writes = repository.require_writer(&login).is_ok() && login.may("pull_requests", true);
                Some((
                    repository.issues.values_mut().find(|issue| {
                        issue.fields["node_id"] == id || issue.pull.as_ref().is_some_and(has)
                    })?,
                    writes,
                ))
            });
        let Some((issue, writes)) = found else { return error("NOT_FOUND") };
        let data = match (text(&body["query"]), &mut issue.pull) {
            (query, _) if query.contains("lastEditedAt") => {
                json!({"node": {"lastEditedAt": issue.last_edited_at}})
            }
            (query, Some(pull)) if query.contains("reviewThreads") => {
                let firsts = pull.comments.iter().filter(|comment| {
                    comment["in_reply_to_id"].is_null() && body["variables"]["after"].is_null()
                });
                // A BigInt is sent as a text.
                let nodes = Vec::from_iter(firsts.map(|first| json!({"id": format!("PRRT_{}", first["id"]), "comments": {"nodes": [{"fullDatabaseId": first["id"].to_string()}]}})));
                json!({"node": {"reviewThreads": {"pageInfo": {"endCursor": nodes.last().map(|_| "end")}, "nodes": nodes}}})
            }
            _ if !writes => return error("FORBIDDEN"),
            (query, Some(pull)) if query.contains("resolveReviewThread") && id.starts_with("PRRT_") => {
                pull.resolved.retain(|other| *other != own_id);
                pull.resolved.push(json!(own_id));
                json!({"resolveReviewThread": {"clientMutationId": null}})
            }
            (query, _) if query.contains("addReaction") => {
                issue.react(own_id, &login.user, "eyes");
                json!({"addReaction": {"clientMutationId": null}})
            }
            (query, Some(pull)) if query.contains("markPullRequestReadyForReview") => {
                pull.is_draft = false;
                issue.touch();
                json!({"markPullRequestReadyForReview": {"pullRequest": {"isDraft": false}}})
            }
            (query, Some(pull)) if query.contains("convertPullRequestToDraft") => {
                pull.is_draft = true;
                issue.touch();
                json!({"convertPullRequestToDraft": {"pullRequest": {"isDraft": true}}})
            }
            _ => return self.violation(request, "the fake does not know this query"),
        };
        Reply::json(200, &json!({"data": data}))
    }
}
