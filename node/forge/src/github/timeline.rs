//! What has happened on an issue or a pull request.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use crate::api::{Api, List};
use crate::wire::{self, Issue, Label, Stamp, User, non_empty, null_as_empty};
use crate::{Event, EventKind, LineComment, Place, Result, ReviewState, Side, Thread, Time};

#[derive(Deserialize)]
struct IssueEvent {
    id: u64,
    event: String,
    actor: Option<User>,
    created_at: Stamp,
    label: Option<Label>,
    assignee: Option<User>,
    assigner: Option<User>,
    /// `None` for a team.
    requested_reviewer: Option<User>,
    review_requester: Option<User>,
}

#[derive(Deserialize)]
struct Comment {
    id: u64,
    user: Option<User>,
    #[serde(deserialize_with = "null_as_empty")]
    body: String,
    created_at: Stamp,
    updated_at: Stamp,
}

#[derive(Deserialize)]
struct Review {
    id: u64,
    user: Option<User>,
    state: String,
    #[serde(deserialize_with = "null_as_empty")]
    body: String,
    commit_id: Option<String>,
    submitted_at: Option<Stamp>,
}

#[derive(Deserialize)]
struct ReviewComment {
    id: u64,
    pull_request_review_id: Option<u64>,
    in_reply_to_id: Option<u64>,
    user: Option<User>,
    path: String,
    body: String,
    diff_hunk: Option<String>,
    line: Option<u64>,
    start_line: Option<u64>,
    original_line: Option<u64>,
    original_start_line: Option<u64>,
    side: Option<String>,
    subject_type: Option<String>,
}

#[derive(Deserialize)]
struct Reference {
    source: Option<Source>,
}

#[derive(Deserialize)]
struct Source {
    issue: Option<Issue>,
}

impl IssueEvent {
    fn read(self) -> Option<Event> {
        // The `actor` of an assignment can be the assignee.
        let (kind, by) = match self.event.as_str() {
            "labeled" => (EventKind::Labelled(self.label?.name), self.actor),
            "unlabeled" => (EventKind::Unlabelled(self.label?.name), self.actor),
            "assigned" => (EventKind::Assigned(self.assignee?.login), self.assigner),
            "unassigned" => (EventKind::Unassigned(self.assignee?.login), self.assigner),
            "review_requested" => {
                (EventKind::ReviewRequested(self.requested_reviewer?.login), self.review_requester)
            }
            "review_request_removed" => {
                (EventKind::ReviewRequestRemoved(self.requested_reviewer?.login), self.review_requester)
            }
            "removed_from_merge_queue" => (EventKind::Dequeued, self.actor),
            _ => return None,
        };
        Some(wire::event(self.id, by.as_ref(), self.created_at, kind))
    }
}

impl From<ReviewComment> for LineComment {
    fn from(comment: ReviewComment) -> Self {
        let range = |first: Option<u64>, last: Option<u64>| last.map(|last| (first.unwrap_or(last), last));
        let lines = range(comment.start_line, comment.line)
            .or_else(|| range(comment.original_start_line, comment.original_line));
        let lines = lines.filter(|_| comment.subject_type.as_deref() != Some("file"));
        let side = if comment.side.as_deref() == Some("LEFT") { Side::Old } else { Side::New };
        Self {
            id: comment.id,
            review_thread: comment.in_reply_to_id.unwrap_or(comment.id),
            place: Place { path: comment.path, lines, side },
            hunk: non_empty(comment.diff_hunk),
            is_outdated: lines.is_some() && comment.line.is_none(),
            body: comment.body,
        }
    }
}

pub(super) async fn read(api: &Api, number: u64) -> Result<Thread> {
    let mut events = Vec::from_iter(
        api.list(&format!("/issues/{number}/events")).await?.into_iter().filter_map(IssueEvent::read),
    );
    for comment in api.list::<Comment>(&format!("/issues/{number}/comments")).await? {
        let event = wire::event(
            comment.id,
            comment.user.as_ref(),
            comment.created_at,
            EventKind::Comment(comment.body),
        );
        events.push(Event { changed_at: comment.updated_at.0, ..event });
    }
    // After the events, so that the text and the labels are no older than any of them.
    let issue: Issue = api.get(&format!("/issues/{number}")).await?;
    if issue.change.pull_request.is_none() {
        return Ok(issue.into_thread(events, None));
    }
    events.extend(reviews(api, number).await?);
    let request: wire::PullRequest = api.get(&format!("/pulls/{number}")).await?;
    Ok(issue.into_thread(events, Some(request.read(|end| &end.name))))
}

/// GitHub itself makes a review of each reply.
async fn reviews(api: &Api, number: u64) -> Result<Vec<Event>> {
    let reviews = api.list::<Review>(&format!("/pulls/{number}/reviews")).await?;
    if reviews.is_empty() {
        return Ok(Vec::new());
    }
    let mut by_review = BTreeMap::<_, Vec<_>>::new();
    // After the reviews, so that each of them is complete.
    for comment in api.list::<ReviewComment>(&format!("/pulls/{number}/comments")).await? {
        by_review.entry(comment.pull_request_review_id).or_default().push(comment);
    }
    let read = |review: Review| {
        let state = match review.state.as_str() {
            "PENDING" => return None,
            "APPROVED" => ReviewState::Approved,
            "CHANGES_REQUESTED" => ReviewState::ChangesRequested,
            _ => ReviewState::Commented,
        };
        let reviewer = wire::user(review.user.as_ref());
        // Copilot reviews and comments under two names. No person's words may pass for another's.
        let is_reviewers = |comment: &ReviewComment| {
            let author = wire::user(comment.user.as_ref());
            author == reviewer || (author.is_bot && reviewer.is_bot)
        };
        let comments = by_review
            .remove(&Some(review.id))
            .into_iter()
            .flatten()
            .filter(is_reviewers)
            .map(Into::into)
            .collect();
        let kind = EventKind::Review { state, commit: review.commit_id, body: review.body, comments };
        Some(wire::event(review.id, review.user.as_ref(), review.submitted_at?, kind))
    };
    Ok(reviews.into_iter().filter_map(read).collect())
}

pub(super) async fn may_be_edited_after(api: &Api, number: u64, time: Time) -> Result<bool> {
    let events = api.list::<IssueEvent>(&format!("/issues/{number}/events")).await?;
    let since = time - crate::EDIT_MARGIN;
    let is_renamed = events.iter().any(|event| event.event == "renamed" && event.created_at.0 >= since);
    Ok(is_renamed || super::graphql::last_edit(api, number).await? >= Some(since))
}

pub(super) async fn closing_pull_requests(api: &Api, issue: u64) -> Result<Vec<u64>> {
    let path = format!("/issues/{issue}/timeline");
    let (_, entries) =
        api.read_list::<Reference>(&List { path: &path, is_unnumbered: true, ..List::default() }).await?;
    let sources = entries
        .into_iter()
        .filter_map(|entry| entry.source?.issue)
        .filter(|source| source.closes(&api.repository(), issue));
    Ok(BTreeSet::from_iter(sources.map(|source| source.change.number)).into_iter().collect())
}
