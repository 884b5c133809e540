//! Everything that is written to an issue or a merge request.

use aws_lc_rs::digest::{SHA256, digest};
use reqwest::Method;
use serde_json::{Value, json};

use super::diffs::Version;
use super::timeline::{discussions, notes};
use super::wire::{MergeRequest, Project, User};
use super::{ci, path_of, rights};
use crate::api::{Api, Request};
use crate::http::{self, Answer, escaped};
use crate::{Error, NewPullRequest, Place, Post, PostKind, Result, ThreadId, Update};

const REREVIEW: &str = "mutation($input: MergeRequestReviewerRereviewInput!) { mergeRequestReviewerRereview(input: $input) { errors } }";

/// GitLab runs a line such as `/merge` as a *quick action*, also through its API, and also in what people have added to a description
/// that is saved again. A space before the slash prevents that, and shows only within code.
fn without_quick_actions(markdown: &str) -> String {
    let mut safe = String::new();
    // GitLab deletes these first, and may trim the text.
    for line in markdown.replace('\r', "").split_inclusive('\n') {
        let word = line.split_whitespace().next().and_then(|word| word.strip_prefix('/'));
        if word.is_some_and(|name| !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || c == '_'))
        {
            if safe.trim_end().is_empty() {
                safe.push('\u{2060}');
            } else if line.starts_with('/') {
                safe.push(' ');
            }
        }
        safe.push_str(line);
    }
    safe
}

/// The only way in which Markdown is sent.
pub(super) async fn send(api: &Api, method: Method, path: &str, mut fields: Value) -> Result<Answer> {
    for name in ["body", "description"] {
        if let Some(Value::String(markdown)) = fields.get_mut(name) {
            *markdown = without_quick_actions(markdown);
        }
    }
    api.write(method, path, fields).await
}

pub(super) async fn edit(api: &Api, number: u64, fields: Value) -> Result<MergeRequest> {
    send(api, Method::PUT, &format!("/merge_requests/{number}"), fields).await?.parse()
}

pub(super) async fn open(api: &Api, new: &NewPullRequest) -> Result<(u64, String)> {
    let project: Project = api.get("").await?;
    let fields = json!({
        "source_branch": new.branch, "target_branch": new.base, "title": format!("Draft: {}", new.title), "description": new.body,
        "remove_source_branch": project.remove_source_branch_after_merge == Some(true),
    });
    let opened: MergeRequest = send(api, Method::POST, "/merge_requests", fields).await?.parse()?;
    Ok((opened.common.iid, opened.common.web_url))
}

/// The comments go one by one, and `body` last. Each has a marker, so a second attempt adds only what is missing.
///
/// Draft notes would be published at once, but GitLab drops an invalid one without a word.
pub(super) async fn review(
    api: &Api,
    number: u64,
    commit: &str,
    body: &str,
    comments: &[(Place, String)],
) -> Result<()> {
    let id = ThreadId::pull_request(number);
    let version = Version::list(api, number)
        .await?
        .into_iter()
        .rfind(|one| one.head_commit_sha.as_deref() == Some(commit));
    let mut version =
        version.ok_or_else(|| Error::Refused("the merge request has no diff of that commit".into()))?;
    version.load(api, number).await?;
    let present = discussions(api, id).await?;
    let review = data_encoding::HEXLOWER.encode(&digest(&SHA256, body.as_bytes()).as_ref()[..8]);
    let mut missing = Vec::new();
    for (index, (place, text)) in comments.iter().enumerate() {
        let position = version
            .position(place)
            .ok_or_else(|| Error::Refused(format!("the diff does not show {place}")))?;
        let marker = format!("<!-- stratavore {review}-{index} -->");
        let text = match place.lines {
            Some((first, last)) if first < last => {
                let fence = format!("```suggestion:-{}+0\n", last - first);
                format!("Lines {first} to {last}:\n\n{}", text.replace("```suggestion\n", &fence))
            }
            _ => text.clone(),
        };
        if !notes(&present).any(|note| note.position.is_some() && note.body.ends_with(&marker)) {
            missing.push(json!({"body": format!("{text}\n\n{marker}"), "position": position}));
        }
    }
    for fields in missing {
        send(api, Method::POST, &format!("{}/discussions", path_of(id)), fields).await?;
    }
    send(api, Method::POST, &format!("{}/notes", path_of(id)), json!({"body": body})).await.map(drop)
}

/// The path of the discussion that has this note.
pub(super) async fn discussion_with(api: &Api, number: u64, note: u64) -> Result<String> {
    let all = discussions(api, ThreadId::pull_request(number)).await?;
    let found = all.iter().find(|discussion| discussion.notes.iter().any(|other| other.id == note));
    let found = found.ok_or_else(|| Error::Gone("the review thread does not exist".into()))?;
    Ok(format!("/merge_requests/{number}/discussions/{}", escaped(&found.id)))
}

async fn react(api: &Api, post: Post) -> Result<()> {
    let path = match post.kind {
        PostKind::Opening => path_of(post.thread),
        PostKind::Comment(id) | PostKind::Review(id) | PostKind::LineComment(id) => {
            format!("{}/notes/{id}", path_of(post.thread))
        }
    };
    match api.post(&format!("{path}/award_emoji"), json!({"name": "eyes"})).await {
        // That is also the answer to a second one.
        Err(Error::Gone(_)) => Ok(()),
        result => result.map(drop),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Assignee,
    Reviewer,
}

/// GitLab takes only the whole list, and leaves out of it without a word whoever does not fit.
async fn add_person(api: &Api, number: u64, role: Role, login: &str) -> Result<()> {
    let user =
        rights::user_id(api, login).await?.ok_or_else(|| Error::Refused("GitLab has no such user".into()))?;
    let name = if role == Role::Assignee { "assignee" } else { "reviewer" };
    let ids_of = |request: MergeRequest| {
        let users: Vec<User> =
            if role == Role::Assignee { request.common.assignees } else { request.reviewers };
        Vec::from_iter(users.into_iter().map(|user| user.id))
    };
    let mut ids = ids_of(api.get(&format!("/merge_requests/{number}")).await?);
    if ids.contains(&user) {
        return if role == Role::Reviewer { ask_again(api, number, user).await } else { Ok(()) };
    }
    ids.push(user);
    if ids_of(edit(api, number, json!({format!("{name}_ids"): ids})).await?).contains(&user) {
        return Ok(());
    }
    Err(Error::Refused(format!("that account has no access, or GitLab's plan allows only one {name}")))
}

async fn ask_again(api: &Api, number: u64, reviewer: u64) -> Result<()> {
    let path = api.get::<Project>("").await?.path_with_namespace;
    let input = json!({"projectPath": path, "iid": number.to_string(), "userId": format!("gid://gitlab/User/{reviewer}")});
    let url = http::url(&format!("{}/graphql", api.base.trim_end_matches("/v4")))?;
    let query = json!({"query": REREVIEW, "variables": {"input": input}});
    let answer = api.logged_in(url, &Request::Send(Method::POST, &query)).await?.ok()?;
    match answer.json()?["data"]["mergeRequestReviewerRereview"]["errors"].as_array().map(Vec::as_slice) {
        Some([]) => Ok(()),
        Some([why, ..]) => Err(Error::Refused(format!("the forge refuses: {:.200}", why.to_string()))),
        None => Err(Error::Refused(format!("the forge refuses: {}", answer.message()))),
    }
}

pub(super) async fn update(api: &Api, update: &Update) -> Result<()> {
    match update {
        Update::React(post) => react(api, *post).await,
        Update::Assign { number, login } => add_person(api, *number, Role::Assignee, login).await,
        Update::RequestReview { number, reviewer } => {
            add_person(api, *number, Role::Reviewer, reviewer).await
        }
        Update::Label { number, name } => {
            let known = api.ensure_label(name, "").await?;
            edit(api, *number, json!({"add_labels": known.as_ref().unwrap_or(name)})).await.map(drop)
        }
        Update::Resolve { number, comment } => {
            let path = discussion_with(api, *number, *comment).await?;
            api.write(Method::PUT, &path, json!({"resolved": true})).await.map(drop)
        }
        Update::Retarget { number, base } => {
            edit(api, *number, json!({"target_branch": base})).await.map(drop)
        }
        Update::Rerun { run } => api.post(&format!("/pipelines/{run}/retry"), json!({})).await.map(drop),
        Update::Status { commit, name, state, summary } => {
            Box::pin(ci::set_status(api, commit, name, *state, summary)).await
        }
    }
}
