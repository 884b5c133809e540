//! What has happened on an issue or a pull request. Gitea stores all of it as comments, with one sequence of ids.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use crate::api::{Api, List, if_allowed};
use crate::http::Answer;
use crate::wire::{self, Change, Issue, Label, Stamp, User, non_empty, null_as_empty};
use crate::{Event, EventKind, LineComment, Place, Result, ReviewState, Side, Time};

#[derive(Deserialize)]
struct Entry {
    id: u64,
    #[serde(rename = "type")]
    kind: String,
    user: Option<User>,
    body: String,
    created_at: Stamp,
    updated_at: Stamp,
    label: Option<Label>,
    assignee: Option<User>,
    removed_assignee: bool,
    review_id: u64,
    ref_issue: Option<Issue>,
}

#[derive(Deserialize)]
pub(super) struct Review {
    pub(super) id: u64,
    pub(super) user: Option<User>,
    pub(super) state: String,
    pub(super) dismissed: bool,
    pub(super) commit_id: Option<String>,
    pub(super) comments_count: u64,
}

#[derive(Deserialize)]
struct ReviewComment {
    id: u64,
    user: Option<User>,
    body: String,
    created_at: Stamp,
    path: String,
    diff_hunk: Option<String>,
    position: u64,
    original_position: u64,
}

#[derive(Deserialize)]
struct Versions {
    #[serde(deserialize_with = "null_as_empty")]
    results: Vec<Label>,
}

impl Entry {
    fn read(&self) -> Option<Event> {
        let label = || self.label.as_ref().map(|label| label.name.clone());
        let assignee = || self.assignee.as_ref().map(|user| user.login.clone());
        let kind = match self.kind.as_str() {
            "comment" => EventKind::Comment(self.body.clone()),
            "label" if self.body == "1" => EventKind::Labelled(label()?),
            "label" => EventKind::Unlabelled(label()?),
            "assignees" if self.removed_assignee => EventKind::Unassigned(assignee()?),
            "assignees" => EventKind::Assigned(assignee()?),
            "review_request" if self.removed_assignee => EventKind::ReviewRequestRemoved(assignee()?),
            "review_request" => EventKind::ReviewRequested(assignee()?),
            _ => return None,
        };
        Some(Event {
            changed_at: self.updated_at.0,
            ..wire::event(self.id, self.user.as_ref(), self.created_at, kind)
        })
    }
}

/// The issue is read after its events, so that its text and labels are no older than any of them.
pub(super) async fn read(api: &Api, number: u64) -> Result<(Issue, Vec<Event>)> {
    let timeline = entries(api, number).await?;
    let mut events = Vec::from_iter(timeline.iter().filter_map(Entry::read));
    if timeline.iter().any(|entry| entry.kind == "review") {
        let mut first_comments = BTreeMap::new();
        for review in api.list::<Review>(&format!("/pulls/{number}/reviews")).await? {
            // A review's `submitted_at` is when it was begun.
            let submission =
                timeline.iter().rfind(|entry| entry.kind == "review" && entry.review_id == review.id);
            if let Some(submission) = submission.filter(|_| review.state != "PENDING") {
                let path = format!("/pulls/{number}/reviews/{}/comments", review.id);
                let comments = if review.comments_count > 0 { api.get(&path).await? } else { Vec::new() };
                events.extend(review_and_replies(review, submission, comments, &mut first_comments));
            }
        }
    }
    Ok((api.get(&format!("/issues/{number}")).await?, events))
}

async fn entries(api: &Api, number: u64) -> Result<Vec<Entry>> {
    let path = format!("/issues/{number}/timeline");
    // Without a page, Gitea 1.25 ignores the limit and sends all. The limit shows whether this server does so too. An entry that it
    // fails to load is `null`.
    if let Some(all) = api.get::<Option<Vec<Option<Entry>>>>(&format!("{path}?limit=1")).await?
        && all.len() > 1
    {
        return Ok(all.into_iter().flatten().collect());
    }
    // Comments on lines are taken out after paging, so they can leave whole pages empty.
    let reviews =
        if_allowed(api.list::<Review>(&format!("/pulls/{number}/reviews")).await)?.unwrap_or_default();
    let hidden = reviews.iter().map(|review| review.comments_count).fold(0, u64::saturating_add);
    Ok(api.read_list(&List { path: &path, empty_pages: 1 + hidden / 10, ..List::default() }).await?.1)
}

/// Gitea files a reply under the review that it answers, whoever wrote it. All comments at one place are one review thread.
fn review_and_replies(
    review: Review,
    submission: &Entry,
    mut all: Vec<ReviewComment>,
    first_comments: &mut BTreeMap<Place, u64>,
) -> Vec<Event> {
    all.sort_by_key(|comment| comment.id);
    let mut events = Vec::new();
    let mut comments = Vec::new();
    for comment in all {
        let (line, side) = if comment.original_position > 0 {
            (comment.original_position, Side::Old)
        } else {
            (comment.position, Side::New)
        };
        let place = Place { path: comment.path, lines: (line > 0).then_some((line, line)), side };
        let read = LineComment {
            id: comment.id,
            review_thread: *first_comments.entry(place.clone()).or_insert(comment.id),
            place,
            hunk: non_empty(comment.diff_hunk),
            is_outdated: false,
            body: comment.body,
        };
        if wire::user(comment.user.as_ref()) == wire::user(submission.user.as_ref())
            && comment.id < submission.id
        {
            comments.push(read);
        } else {
            let reply = EventKind::Review {
                state: ReviewState::Commented,
                commit: None,
                body: String::new(),
                comments: vec![read],
            };
            events.push(wire::event(comment.id, comment.user.as_ref(), comment.created_at, reply));
        }
    }
    let state = match review.state.as_str() {
        "APPROVED" if !review.dismissed => ReviewState::Approved,
        "REQUEST_CHANGES" if !review.dismissed => ReviewState::ChangesRequested,
        _ => ReviewState::Commented,
    };
    let kind = EventKind::Review {
        state,
        commit: non_empty(review.commit_id),
        body: submission.body.clone(),
        comments,
    };
    events.push(wire::event(submission.id, submission.user.as_ref(), submission.created_at, kind));
    events
}

pub(super) async fn closing_pull_requests(api: &Api, issue: u64) -> Result<Vec<u64>> {
    let sources = entries(api, issue)
        .await?
        .into_iter()
        .filter_map(|entry| entry.ref_issue)
        .filter(|source| source.closes(&api.repository(), issue));
    Ok(BTreeSet::from_iter(sources.map(|source| source.change.number)).into_iter().collect())
}

/// In the API, an edit of the body shows only in the issue's time of change, which any later event overwrites.
pub(super) async fn may_be_edited_after(api: &Api, number: u64, time: Time) -> Result<bool> {
    let changed_at = api.get::<Change>(&format!("/issues/{number}")).await?.updated_at.0;
    let since = time - crate::EDIT_MARGIN;
    if entries(api, number)
        .await?
        .iter()
        .any(|entry| entry.kind == "change_title" && entry.created_at.0 >= since)
    {
        return Ok(true);
    }
    Ok(match body_versions(api, number).await? {
        Some(versions) => versions.iter().any(|at| *at >= since),
        // The request itself has set the time of change, so a margin would refuse every request.
        None => changed_at > time,
    })
}

/// The times in the web page's menu of edits. The page takes no token, so only a public repository tells them.
async fn body_versions(api: &Api, number: u64) -> Result<Option<Vec<Time>>> {
    let site = api.base.trim_end_matches("/api/v1");
    let url = format!("{site}/{}/issues/{number}/content-history/list?comment_id=0", api.repository());
    let versions =
        Answer::fetch(api.client().await?.get(url)).await?.ok().and_then(|answer| answer.parse::<Versions>());
    // The editor's name comes first, and is theirs to choose.
    let time = |version: &Label| {
        Some(
            Stamp::try_from(version.name.rsplit_once(" datetime=\"")?.1.split('"').next()?.to_owned())
                .ok()?
                .0,
        )
    };
    Ok(versions.ok().and_then(|versions| versions.results.iter().map(time).collect()))
}
