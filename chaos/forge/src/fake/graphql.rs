//! The product's two GraphQL calls. They are recognised by a word, and not parsed.

use serde_json::json;

use super::Fake;
use crate::{Reply, Request, text};

impl Fake {
    pub(super) fn graphql(&self, request: &Request) -> Reply {
        let (body, mut state) = (request.value(), self.state.lock());
        let Some(login) = state.logins.of(request).filter(|login| !login.is_jwt) else {
            return Reply::error(401, "Bad credentials");
        };
        let error = |kind: &str| {
            Reply::json(200, &json!({"data": null, "errors": [{"type": kind, "message": kind}]}))
        };
        let found = state
            .repositories
            .iter_mut()
            .filter(|repository| repository.is_visible_to(&login))
            .find_map(|repository| {
                let writes = repository.require_writer(&login).is_ok() && login.may("pull_requests", true);
                Some((
                    repository
                        .issues
                        .values_mut()
                        .find(|issue| issue.fields["node_id"] == body["variables"]["id"])?,
                    writes,
                ))
            });
        let Some((issue, writes)) = found else { return error("NOT_FOUND") };
        let data = match (text(&body["query"]), &mut issue.pull) {
            (query, _) if query.contains("lastEditedAt") => {
                json!({"node": {"lastEditedAt": issue.last_edited_at}})
            }
            _ if !writes => return error("FORBIDDEN"),
            (query, Some(pull)) if query.contains("markPullRequestReadyForReview") => {
                pull.is_draft = false;
                issue.touch();
                json!({"markPullRequestReadyForReview": {"pullRequest": {"isDraft": false}}})
            }
            _ => return self.violation(request, "the fake does not know this query"),
        };
        Reply::json(200, &json!({"data": data}))
    }
}
