//! Reads an issue or a merge request.
//!
//! GitLab does not tell which notes were submitted together, and publishes them one by one. So each is an event of its own, whose id and
//! kind do not depend on the moment of reading.

use std::collections::BTreeSet;

use serde::Deserialize;

use super::diffs::Version;
use super::wire::{Discussion, ExactStamp, Issue, MergeRequest, Note, Project, State, User};
use super::{branch_head, path_of, without_draft_prefix};
use crate::api::{Api, List, if_allowed};
use crate::wire::Label;
use crate::{
    Audience, Event, EventKind, LineComment, PullRequest, Result, ReviewState, Thread, ThreadId, ThreadKind,
    Time,
};

const APPROVED: &str = "approved this merge request";
const REQUESTED_CHANGES: &str = "requested changes";
const REVIEWED: &str = "left review comments";
const DEQUEUED: &str = "removed this merge request from the merge train";
const ASSIGNMENTS: [&str; 4] =
    ["assigned to @", "unassigned @", "requested review from @", "removed review request for @"];
/// An edit that also ticks a box is noted only as that.
const EDITS: [&str; 4] = ["changed the description", "changed title", "<p>changed title", "marked the "];
/// Comments on older versions of the diff come without their code.
const LOADED_VERSIONS: usize = 3;

#[derive(Deserialize)]
struct LabelEvent {
    id: u64,
    user: Option<User>,
    created_at: ExactStamp,
    /// `None` once it is deleted.
    label: Option<Label>,
    action: String,
}

#[derive(Deserialize)]
struct Approvals {
    approved_by: Vec<Approval>,
}

#[derive(Deserialize)]
struct Approval {
    user: User,
}

/// What the notes of a merge request refer to.
#[derive(Default)]
struct Context {
    versions: Vec<Version>,
    /// The ids of the users whose approval still stands.
    approvers: Vec<u64>,
}

pub(super) async fn discussions(api: &Api, id: ThreadId) -> Result<Vec<Discussion>> {
    let list =
        List { path: &format!("{}/discussions", path_of(id)), id_at: Some("/notes/0/id"), ..List::default() };
    Ok(api.read_list(&list).await?.1)
}

pub(super) fn notes(discussions: &[Discussion]) -> impl Iterator<Item = &Note> {
    discussions.iter().flat_map(|discussion| &discussion.notes)
}

pub(super) async fn may_be_edited_after(api: &Api, id: ThreadId, time: Time) -> Result<bool> {
    let since = time - crate::EDIT_MARGIN;
    let is_edit = |note: &Note| note.system && EDITS.iter().any(|words| note.body.starts_with(words));
    Ok(notes(&discussions(api, id).await?)
        .any(|note| is_edit(note) && note.created_at.0.as_second() >= since))
}

pub(super) async fn read(api: &Api, id: ThreadId) -> Result<Thread> {
    // The notes come first. Otherwise one that was written after an issue became confidential could pass for public.
    let discussions = discussions(api, id).await?;
    let labels = api.list::<LabelEvent>(&format!("{}/resource_label_events", path_of(id))).await?;
    let mut thread = Thread { id, discussions: comment_groups(&discussions), ..Thread::default() };
    let mut context = Context::default();
    let common = if id.kind == ThreadKind::Issue {
        let issue: Issue = api.get(&path_of(id)).await?;
        if issue.confidential {
            // In a private project, both take the role of a planner or a reporter.
            let is_private = api.get::<Project>("").await?.is_private();
            thread.audience = if is_private { Audience::ReadersOfCode } else { Audience::Confidential };
        }
        issue.common
    } else {
        let mut request: MergeRequest = api.get(&path_of(id)).await?;
        context = Context::read(api, id.number, &discussions).await?;
        thread.pull_request = Some(pull_request(api, &request).await?);
        request.common.title = without_draft_prefix(&request.common.title).into();
        request.common
    };
    let mut events = Vec::from_iter(labels.into_iter().filter_map(LabelEvent::read));
    events.extend(discussions.iter().flat_map(|discussion| context.events(discussion)));
    events.sort_by_key(|(at, event)| (*at, event.id));
    let ended_at = common.merged_at.or(common.closed_at).unwrap_or(common.updated_at);
    Ok(Thread {
        url: common.web_url,
        title: common.title,
        body: common.description.unwrap_or_default(),
        author: common.author.as_ref().map(Into::into).unwrap_or_default(),
        created_at: common.created_at.0,
        closed_at: (common.state != State::Opened).then_some(ended_at.0),
        labels: common.labels,
        assignees: common.assignees.into_iter().map(|user| user.username).collect(),
        events: events.into_iter().map(|(_, event)| event).collect(),
        ..thread
    })
}

async fn pull_request(api: &Api, request: &MergeRequest) -> Result<PullRequest> {
    let head = match &request.sha {
        // Its first diff is still being made.
        None if !request.is_from_fork() => if_allowed(branch_head(api, &request.source_branch).await)?,
        known => known.clone(),
    };
    Ok(PullRequest {
        branch: request.source_branch.clone(),
        head: head.unwrap_or_default(),
        base: request.target_branch.clone(),
        is_from_fork: request.is_from_fork(),
        is_draft: request.draft,
        is_merged: request.common.state == State::Merged,
    })
}

/// See [`Thread::discussions`]. The summary of a review counts as one.
fn comment_groups(discussions: &[Discussion]) -> Vec<BTreeSet<u64>> {
    let is_summary =
        |at: usize| match discussions.get(at..at + 2).map(|pair| Vec::from_iter(notes(pair))).as_deref() {
            Some([summary, next]) => {
                next.system && next.body == REVIEWED && next.author.id == summary.author.id
            }
            _ => false,
        };
    let chosen = discussions.iter().enumerate().filter(|(at, one)| !one.individual_note || is_summary(*at));
    let is_comment = |note: &&Note| !note.system && note.position.is_none();
    let groups =
        chosen.map(|(_, one)| BTreeSet::from_iter(one.notes.iter().filter(is_comment).map(|note| note.id)));
    groups.filter(|ids| !ids.is_empty()).collect()
}

impl LabelEvent {
    fn read(self) -> Option<(ExactStamp, Event)> {
        let name = self.label?.name;
        let kind = if self.action == "add" { EventKind::Labelled(name) } else { EventKind::Unlabelled(name) };
        let at = self.created_at.0.as_second();
        let by = self.user.as_ref().map(Into::into).unwrap_or_default();
        Some((self.created_at, Event { id: self.id, by, at, changed_at: at, kind }))
    }
}

/// From a note such as `assigned to @a, @b and @c and unassigned @d`, or `requested review from @a and removed review request for @b`.
fn assignments(note: &str) -> Vec<EventKind> {
    let mut kind: fn(String) -> EventKind = EventKind::Assigned;
    let mut found = Vec::new();
    for word in note.split([' ', ',']) {
        match word {
            "unassigned" => kind = EventKind::Unassigned,
            "requested" => kind = EventKind::ReviewRequested,
            "removed" => kind = EventKind::ReviewRequestRemoved,
            _ => found.extend(word.strip_prefix('@').map(|login| kind(login.into()))),
        }
    }
    found
}

impl Context {
    async fn read(api: &Api, number: u64, discussions: &[Discussion]) -> Result<Self> {
        let mut context = Self::default();
        if notes(discussions).any(|note| note.system && note.body == APPROVED) {
            let approvals: Approvals = api.get(&format!("/merge_requests/{number}/approvals")).await?;
            context.approvers = approvals.approved_by.iter().map(|approval| approval.user.id).collect();
        }
        let mut heads = BTreeSet::from_iter(
            notes(discussions).filter_map(|note| note.position.as_ref()?.head_sha.clone()),
        );
        if !heads.is_empty() || !context.approvers.is_empty() {
            context.versions = Version::list(api, number).await?;
        }
        for version in context.versions.iter_mut().rev().take(LOADED_VERSIONS) {
            if version.head_commit_sha.as_ref().is_some_and(|head| heads.remove(head)) {
                // A diff that is too large to be read must not hold up the comments, which name their lines anyway.
                version.load(api, number).await.ok();
            }
        }
        Ok(context)
    }

    fn events(&self, discussion: &Discussion) -> Vec<(ExactStamp, Event)> {
        let on_lines = discussion.notes.first().and_then(|first| self.review_thread(first));
        let mut events = Vec::new();
        for note in &discussion.notes {
            let body = note.body.clone();
            let kinds = match &on_lines {
                _ if note.system => self.acts(note),
                _ if note.internal => vec![EventKind::InternalNote(body)],
                None => vec![EventKind::Comment(body)],
                Some(shared) => {
                    let comments = vec![LineComment { id: note.id, body, ..shared.clone() }];
                    vec![EventKind::Review {
                        state: ReviewState::Commented,
                        commit: None,
                        body: String::new(),
                        comments,
                    }]
                }
            };
            let at = note.created_at.0.as_second();
            let event = |kind| Event {
                id: note.id,
                by: (&note.author).into(),
                at,
                changed_at: note.updated_at.0,
                kind,
            };
            events.extend(kinds.into_iter().map(|kind| (note.created_at, event(kind))));
        }
        events
    }

    /// What all comments of a discussion on lines have in common. GitLab moves it to each new version that leaves those alone.
    fn review_thread(&self, first: &Note) -> Option<LineComment> {
        let position = first.position.as_ref()?;
        let place = position.place();
        let is_its = |version: &&Version| version.head_commit_sha == position.head_sha;
        Some(LineComment {
            review_thread: first.id,
            hunk: self.versions.iter().rfind(is_its).and_then(|version| version.hunk(&place)),
            is_outdated: self.versions.last().is_some_and(|newest| !is_its(&newest)),
            place,
            ..LineComment::default()
        })
    }

    fn acts(&self, note: &Note) -> Vec<EventKind> {
        let state = match note.body.as_str() {
            APPROVED if self.approvers.contains(&note.author.id) => ReviewState::Approved,
            APPROVED => ReviewState::Commented,
            REQUESTED_CHANGES => ReviewState::ChangesRequested,
            text if text.starts_with(DEQUEUED) => return vec![EventKind::Dequeued],
            text if ASSIGNMENTS.iter().any(|words| text.starts_with(words)) => return assignments(text),
            _ => return Vec::new(),
        };
        let seen = self.versions.iter().rfind(|version| version.created_at <= note.created_at);
        let commit = seen.and_then(|version| version.head_commit_sha.clone());
        vec![EventKind::Review { state, commit, body: String::new(), comments: Vec::new() }]
    }
}
