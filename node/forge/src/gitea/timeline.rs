//! What has happened on an issue or a pull request. Gitea stores all of it as comments, with one sequence of ids.

use serde_json::Value;

use crate::api::{Api, List, if_allowed};
use crate::http::Answer;
use crate::json::{self, Fields};
use crate::{Event, EventKind, LineComment, Result, ReviewState, Time};

/// Gitea reads its clock once for an event, and again for the time of change.
const STAMP_DELAY: Time = 1;

/// The issue is read after its events, so that its text and labels are no older than any of them.
pub(super) async fn read(api: &Api, number: u64) -> Result<(Value, Vec<Event>)> {
    let timeline = entries(api, number).await?;
    let mut events = Vec::new();
    for entry in &timeline {
        let kind = match (entry["type"].as_str(), entry["label"]["name"].as_str()) {
            (Some("comment"), _) => EventKind::Comment(entry.text("body")),
            // The body is empty if the label was taken off.
            (Some("label"), Some(label)) if entry["body"] == "1" => EventKind::Labelled(label.to_owned()),
            _ => continue,
        };
        events.push(json::event(entry, "user", "created_at", kind)?);
    }
    if timeline.iter().any(|entry| entry["type"] == "review") {
        for review in api.list(&format!("/pulls/{number}/reviews")).await? {
            // A review's `submitted_at` is when it was begun.
            let submission = timeline
                .iter()
                .rfind(|entry| entry["type"] == "review" && entry["review_id"] == review["id"]);
            if let Some(submission) = submission.filter(|_| review["state"] != "PENDING") {
                events.extend(review_and_replies(api, number, &review, submission).await?);
            }
        }
    }
    Ok((api.get(&format!("/issues/{number}")).await?, events))
}

async fn entries(api: &Api, number: u64) -> Result<Vec<Value>> {
    let path = format!("/issues/{number}/timeline");
    // Without a page, Gitea 1.25 ignores the limit and sends all. The limit shows whether this server does so too.
    if let Value::Array(all) = api.get(&format!("{path}?limit=1")).await?
        && all.len() > 1
    {
        return Ok(all);
    }
    // Comments on lines are taken out after paging, so they can leave whole pages empty.
    let reviews = if_allowed(api.list(&format!("/pulls/{number}/reviews")).await)?.unwrap_or_default();
    let hidden =
        reviews.iter().filter_map(|review| review["comments_count"].as_u64()).fold(0, u64::saturating_add);
    Ok(api.read_list(&List { path: &path, empty_pages: 1 + hidden / 10, ..List::default() }).await?.1)
}

/// Gitea files a reply under the review that it answers, whoever wrote it.
async fn review_and_replies(
    api: &Api,
    number: u64,
    review: &Value,
    submission: &Value,
) -> Result<Vec<Event>> {
    let mut all = Vec::new();
    if review["comments_count"] != 0 {
        let path = format!("/pulls/{number}/reviews/{}/comments", review.number("id")?);
        all = api.get(&path).await?.items().to_vec();
        all.sort_by_key(|comment| comment["id"].as_u64());
    }
    let (mut events, mut comments) = (Vec::new(), Vec::new());
    for comment in &all {
        let old_line = comment["original_position"].as_u64().filter(|line| *line > 0);
        let line = old_line.or_else(|| comment["position"].as_u64()).unwrap_or(0);
        let read = LineComment {
            path: comment.text("path"),
            line,
            is_old_side: old_line.is_some(),
            body: comment.text("body"),
        };
        if comment["user"]["id"] == submission["user"]["id"]
            && comment.number("id")? < submission.number("id")?
        {
            comments.push(read);
        } else {
            let reply = EventKind::Review {
                verdict: ReviewState::Commented,
                body: String::new(),
                comments: vec![read],
            };
            events.push(json::event(comment, "user", "created_at", reply)?);
        }
    }
    let verdict = match review["state"].as_str().filter(|_| review["dismissed"] != true) {
        Some("APPROVED") => ReviewState::Approved,
        Some("REQUEST_CHANGES") => ReviewState::ChangesRequested,
        _ => ReviewState::Commented,
    };
    let kind = EventKind::Review { verdict, body: submission.text("body"), comments };
    events.push(json::event(submission, "user", "created_at", kind)?);
    Ok(events)
}

/// In the API, an edit of the body shows only in the time of change, which any later event overwrites.
pub(super) async fn may_be_edited_after(api: &Api, number: u64, time: Time) -> Result<bool> {
    let changed_at = api.get(&format!("/issues/{number}")).await?.time("updated_at")?;
    if changed_at <= time {
        return Ok(false);
    }
    for entry in entries(api, number).await? {
        if entry["type"] == "change_title" && entry.time("created_at")? > time {
            return Ok(true);
        }
    }
    Ok(match body_versions(api, number).await? {
        Some(versions) => versions.iter().any(|at| *at > time),
        None => changed_at - STAMP_DELAY > time,
    })
}

/// The times in the web page's menu of edits. The page takes no token, so only a public repository tells them.
async fn body_versions(api: &Api, number: u64) -> Result<Option<Vec<Time>>> {
    let site = api.base.trim_end_matches("/api/v1");
    let url = format!("{site}/{}/issues/{number}/content-history/list?comment_id=0", api.repository());
    let answer = Answer::fetch(api.client.get(url)).await?;
    let body = answer.ok().and_then(|answer| answer.json()).unwrap_or_default();
    // The editor's name comes first, and is theirs to choose.
    let time = |version: &Value| {
        json::time(version["name"].as_str()?.rsplit_once(" datetime=\"")?.1.split('"').next()?)
    };
    Ok(body.get("results").and_then(|versions| versions.items().iter().map(time).collect()))
}
