//! The calls that GitHub's REST API lacks.

use reqwest::Method;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::api::{Api, Request};
use crate::wire::{self, Stamp, null_as_empty};
use crate::{Error, Result, Time, http};

const LAST_EDIT: &str = "query($id: ID!) { node(id: $id) { ... on Comment { lastEditedAt } } }";
const MARK_READY: &str = "mutation($id: ID!) { markPullRequestReadyForReview(input: {pullRequestId: $id}) { pullRequest { isDraft } } }";
const MARK_DRAFT: &str = "mutation($id: ID!) { convertPullRequestToDraft(input: {pullRequestId: $id}) { pullRequest { isDraft } } }";
const REACT: &str =
    "mutation($id: ID!) { addReaction(input: {subjectId: $id, content: EYES}) { clientMutationId } }";
const THREADS: &str = "query($id: ID!, $after: String) { node(id: $id) { ... on PullRequest { reviewThreads(first: 100, after: $after) { \
    pageInfo { endCursor } nodes { id comments(first: 1) { nodes { fullDatabaseId } } } } } } }";
const RESOLVE: &str =
    "mutation($id: ID!) { resolveReviewThread(input: {threadId: $id}) { clientMutationId } }";
const FILES: &str = "query($owner: String!, $name: String!, $path: String!) { repository(owner: $owner, name: $name) { \
    object(expression: $path) { ... on Tree { entries { name object { ... on Blob { text } } } } } } }";
const PAGES_MAX: usize = 50;

#[derive(Deserialize)]
struct Object {
    node_id: String,
    draft: Option<bool>,
}

#[derive(Deserialize)]
struct Edited {
    #[serde(rename = "lastEditedAt")]
    #[serde(deserialize_with = "null_as_empty")]
    at: Option<Stamp>,
}

#[derive(Deserialize)]
struct Threads {
    #[serde(rename = "reviewThreads")]
    page: Page,
}

#[derive(Deserialize)]
struct Page {
    #[serde(rename = "pageInfo")]
    info: PageInfo,
    nodes: Vec<ReviewThread>,
}

#[derive(Deserialize)]
struct PageInfo {
    #[serde(rename = "endCursor")]
    end: Option<String>,
}

#[derive(Deserialize)]
struct ReviewThread {
    id: String,
    comments: Comments,
}

#[derive(Deserialize)]
struct Comments {
    nodes: Vec<Comment>,
}

#[derive(Deserialize)]
struct Comment {
    #[serde(rename = "fullDatabaseId")]
    id: String,
}

#[derive(Deserialize)]
struct Tree {
    entries: Vec<TreeEntry>,
}

#[derive(Deserialize)]
struct TreeEntry {
    name: String,
    object: Option<Blob>,
}

#[derive(Deserialize)]
struct Blob {
    text: Option<String>,
}

async fn call(api: &Api, query: &str, variables: Value) -> Result<Value> {
    let url = http::url(&format!("{}/graphql", api.base.trim_end_matches("/v3")))?;
    let request = json!({"query": query, "variables": variables});
    let answer = api.logged_in(url, &Request::Send(Method::POST, &request)).await?.ok()?;
    let mut body = answer.json()?;
    match body["errors"][0]["type"].as_str() {
        None if body["errors"][0].is_null() && body["data"].is_object() => Ok(body["data"].take()),
        Some("RATE_LIMITED" | "RATE_LIMIT") => Err(api.limits.block(&answer)),
        Some("NOT_FOUND") => Err(Error::Gone(answer.message())),
        // A query that this version of GitHub does not know has a code and no type.
        None if body["errors"][0]["extensions"]["code"].is_null() => Err(answer.error()),
        Some("INTERNAL" | "SERVICE_UNAVAILABLE") => Err(answer.error()),
        _ => Err(Error::Refused(format!("the forge refuses: {}", answer.message()))),
    }
}

async fn node<T: DeserializeOwned>(api: &Api, query: &str, variables: Value) -> Result<T> {
    wire::parse(call(api, query, variables).await?["node"].take())
}

async fn mutate(api: &Api, mutation: &str, id: &str) -> Result<()> {
    let _turn = api.limits.turn(false).await?;
    call(api, mutation, json!({"id": id})).await.map(drop)
}

pub(super) async fn last_edit(api: &Api, number: u64) -> Result<Option<Time>> {
    let issue: Object = api.get(&format!("/issues/{number}")).await?;
    Ok(node::<Edited>(api, LAST_EDIT, json!({"id": issue.node_id})).await?.at.map(|at| at.0))
}

/// The texts of a branch's workflows. The REST API would need a request for each.
pub(super) async fn workflows(api: &Api, branch: &str) -> Result<Vec<String>> {
    let repository = api.repository();
    let (owner, name) = repository.split_once('/').unwrap_or_default();
    let path = format!("refs/heads/{branch}:.github/workflows");
    let data = call(api, FILES, json!({"owner": owner, "name": name, "path": path})).await?;
    let tree: Option<Tree> = wire::parse(data["repository"]["object"].clone())?;
    let entries = tree.into_iter().flat_map(|tree| tree.entries);
    Ok(entries
        .filter(|entry| matches!(entry.name.rsplit_once('.'), Some((_, "yml" | "yaml"))))
        .filter_map(|entry| entry.object?.text)
        .collect())
}

pub(super) async fn mark_ready(api: &Api, number: u64) -> Result<()> {
    let request: Object = api.get(&format!("/pulls/{number}")).await?;
    if request.draft == Some(true) { mutate(api, MARK_READY, &request.node_id).await } else { Ok(()) }
}

pub(super) async fn mark_draft(api: &Api, number: u64) -> Result<()> {
    let request: Object = api.get(&format!("/pulls/{number}")).await?;
    if request.draft == Some(true) { Ok(()) } else { mutate(api, MARK_DRAFT, &request.node_id).await }
}

pub(super) async fn react_to_review(api: &Api, number: u64, id: u64) -> Result<()> {
    let review: Object = api.get(&format!("/pulls/{number}/reviews/{id}")).await?;
    mutate(api, REACT, &review.node_id).await
}

pub(super) async fn resolve(api: &Api, number: u64, comment: u64) -> Result<()> {
    let request: Object = api.get(&format!("/pulls/{number}")).await?;
    let is_wanted =
        |thread: &&ReviewThread| thread.comments.nodes.iter().any(|first| first.id.parse() == Ok(comment));
    let mut after = None;
    for _ in 0..PAGES_MAX {
        let Threads { page } = node(api, THREADS, json!({"id": request.node_id, "after": after})).await?;
        if let Some(thread) = page.nodes.iter().find(is_wanted) {
            return mutate(api, RESOLVE, &thread.id).await;
        }
        after = page.info.end;
        if after.is_none() {
            break;
        }
    }
    Err(Error::Gone("the review thread was deleted".into()))
}
