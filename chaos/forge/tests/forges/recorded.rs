//! Serves responses that were recorded from the real forges to the clients. `chaos/tools/recordings.sh` downloads them.
//!
//! The recordings come from other clients, so a call gets one recorded body, and minimal stand-ins for its other requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::{Json, Router};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use stratavore_forge::{
    Address, AddressRule, CiState, Error, EventKind, Forge, Kind, Login, Result, ThreadId, connect,
};
use stratavore_needs as needs;

use crate::new_pull;

const TIME: &str = "2025-01-01T00:00:00Z";

/// The request, what reads its response, how many responses must decode, and a field that today's responses have.
///
/// A recording without that field is from 2021 or earlier, or was shortened. The client must reject it, and not guess.
type Case = (&'static str, Check, usize, &'static str);

const GITHUB: &[Case] = &[
    ("GET ", Check::Repository, 159, "archived"),
    ("GET /issues", Check::Changes, 35, "number"),
    ("GET /issues/#", Check::Issue, 273, "id"),
    ("GET /issues/#/comments", Check::Comments, 14, "id"),
    ("GET /issues/#/events", Check::Labellings, 3, "id"),
    ("GET /pulls/#", Check::PullRequest, 50, "id"),
    ("GET /pulls/#/reviews", Check::Reviews, 1, "id"),
    ("GET /pulls/#/comments", Check::LineComments, 1, "id"),
    ("GET /branches/*", Check::Protection, 12, "protection"),
    ("GET /collaborators/*/permission", Check::Permission, 32, "permission"),
    ("GET /commits/*/status", Check::Statuses, 1, "id"),
    ("GET /commits/*/check-runs", Check::Jobs, 13, "id"),
    ("GET /actions/runs", Check::WorkflowRuns, 3, "path"),
    ("POST /issues/#/comments", Check::NewComment, 7, "id"),
    ("POST /pulls", Check::NewPullRequest, 9, "id"),
];
const GITLAB: &[Case] = &[
    ("GET ", Check::Repository, 83, "archived"),
    ("GET /issues", Check::Changes, 12, "id"),
    ("GET /merge_requests", Check::Changes, 21, "id"),
    ("GET /issues/#", Check::Issue, 18, "id"),
    ("GET /*/#/notes", Check::Comments, 3, "internal"),
    ("GET /merge_requests/#", Check::PullRequest, 11, "draft"),
    ("GET /repository/branches/*", Check::BranchHead, 2, "commit"),
    ("GET /repository/commits/*/statuses", Check::Statuses, 5, "id"),
    ("POST /issues/#/notes", Check::NewComment, 4, "id"),
];
const FORGEJO: &[Case] = &[
    ("GET ", Check::Repository, 27, "id"),
    ("GET /issues", Check::Changes, 11, "id"),
    ("GET /issues/#", Check::Issue, 19, "id"),
    ("GET /pulls/#", Check::PullRequest, 13, "id"),
    ("GET /branches/*", Check::BranchHead, 2, "commit"),
    ("GET /statuses/*", Check::Statuses, 2, "id"),
    ("POST /issues/#/comments", Check::NewComment, 5, "id"),
    ("POST /pulls", Check::NewPullRequest, 4, "id"),
];

#[derive(Clone, Copy)]
enum Check {
    Repository,
    Changes,
    Issue,
    PullRequest,
    Comments,
    Labellings,
    Reviews,
    LineComments,
    Protection,
    Permission,
    BranchHead,
    Statuses,
    Jobs,
    WorkflowRuns,
    NewComment,
    NewPullRequest,
}

#[derive(Deserialize)]
struct Recording {
    source: String,
    forge: String,
    method: String,
    /// Below the repository.
    path: String,
    body: Value,
}

impl Recording {
    /// In `pattern`, `#` is a number and `*` is any segment.
    fn answers(&self, pattern: &str) -> bool {
        let request = format!("{} {}", self.method, self.path);
        request.split('/').count() == pattern.split('/').count()
            && request.split('/').zip(pattern.split('/')).all(|(found, wanted)| {
                wanted == found || wanted == "*" || (wanted == "#" && found.parse::<u64>().is_ok())
            })
    }
}

/// The items of a list, or else the body itself.
fn items(body: &Value) -> &[Value] {
    let lists = [body, &body["statuses"], &body["check_runs"], &body["workflow_runs"]];
    lists.into_iter().find_map(Value::as_array).map_or_else(|| std::slice::from_ref(body), Vec::as_slice)
}

/// Comments from before GitHub had reviews belong to none, and the client does not read them.
fn in_reviews(body: &Value) -> impl Iterator<Item = &Value> {
    items(body).iter().filter(|comment| comment["pull_request_review_id"].is_u64())
}

fn newest_jobs(body: &Value) -> impl Iterator<Item = &Value> {
    items(body).iter().filter(move |job| {
        !items(body).iter().any(|other| {
            other["id"].as_u64() > job["id"].as_u64()
                && ["context", "name", "path", "event"].into_iter().all(|key| other[key] == job[key])
        })
    })
}

/// The first of these fields that is set. The forges have different names for the same thing.
fn field(body: &Value, pointers: &str) -> Value {
    let mut values = pointers.split(' ').filter_map(|pointer| body.pointer(pointer));
    values.find(|value| !value.is_null()).cloned().unwrap_or_else(|| json!(""))
}

fn set(values: impl Iterator<Item = Value>) -> Value {
    json!(values.map(|value| value.to_string()).collect::<BTreeSet<_>>())
}

/// Bodies by their paths below the repository. Any other path is an empty list.
type Bodies = Arc<Mutex<BTreeMap<String, Value>>>;

async fn respond(State(bodies): State<Bodies>, uri: Uri) -> (StatusCode, Json<Value>) {
    let segments = Vec::from_iter(uri.path().split('/').skip(3));
    let path = match segments.as_slice() {
        ["repos", _, _, rest @ ..] | ["projects", _, rest @ ..] => rest.join("/"),
        global => global.join("/"),
    };
    if ["graphql", "members/all/1", "tokens/self", "/protection"].iter().any(|end| uri.path().ends_with(*end))
    {
        return (StatusCode::NOT_FOUND, Json(json!({"message": "Not Found"})));
    }
    let page = uri.query().unwrap_or_default().split('&').find_map(|pair| pair.strip_prefix("page="));
    let body = bodies.lock().get(&path).filter(|_| page.is_none_or(|page| page == "1")).cloned();
    (StatusCode::OK, Json(body.unwrap_or_else(|| json!([]))))
}

fn stand_ins(kind: Kind, check: Check, body: &Value) -> BTreeMap<String, Value> {
    let end = json!({"ref": "main", "label": "main", "sha": "1"});
    let state = if kind == Kind::GitLab { "opened" } else { "open" };
    let thread = json!({
        "number": 1, "iid": 1, "project_id": 1, "html_url": "", "web_url": "", "title": "", "state": state,
        "created_at": TIME, "updated_at": TIME, "labels": [], "assignees": [], "confidential": false,
        "pull_request": {}, "head": end, "base": end,
    });
    let mut bodies = vec![
        ("", json!({"id": 1})),
        ("user", json!({"id": 1, "login": "bot", "username": "bot"})),
        ("issues/1", thread.clone()),
        ("pulls/1", thread),
        (
            "pipelines",
            json!([{"id": 1, "sha": "1", "ref": "main", "status": "success", "source": "external"}]),
        ),
    ];
    // The client reads these items from another endpoint than the recorded one, or only as part of a review.
    match (kind, check) {
        (Kind::Gitea, Check::Statuses) => bodies.push(("commits/1/status", json!({"statuses": body}))),
        (Kind::GitLab, Check::Comments) => {
            let discussion = |note: &Value| json!({"id": "1", "individual_note": true, "notes": [note]});
            bodies.push(("issues/1/discussions", items(body).iter().map(discussion).collect()));
        }
        (_, Check::LineComments) => {
            let review = |comment: &Value| {
                json!({
                    "id": comment["pull_request_review_id"], "user": comment["user"],
                    "state": "COMMENTED", "body": "", "submitted_at": TIME,
                })
            };
            bodies.push(("pulls/1/reviews", in_reviews(body).map(review).collect()));
        }
        _ => {}
    }
    bodies.into_iter().map(|(path, body)| (path.to_owned(), body)).collect()
}

impl Check {
    /// The key values as the client reports them.
    async fn read(self, client: &dyn Forge) -> Result<Value> {
        let issue = ThreadId::issue(1);
        Ok(match self {
            Self::Repository => {
                let access = client.access().await?;
                json!([access.repository, access.default_branch])
            }
            Self::Changes => set(client.changes(0).await?.threads.iter().map(|(id, _)| json!(id.number))),
            Self::Issue => {
                let read = client.thread(issue).await?;
                json!([read.url, read.title, read.body, read.author.login, read.is_open(), read.labels])
            }
            Self::PullRequest => {
                let read = client.thread(ThreadId::pull_request(1)).await?.pull_request.unwrap();
                json!([read.head, read.base, read.is_merged, read.is_draft])
            }
            Self::Comments | Self::Labellings | Self::Reviews => {
                let events = client.thread(issue).await?.events;
                set(events.iter().filter_map(|event| match &event.kind {
                    EventKind::Comment(text)
                    | EventKind::Labelled(text)
                    | EventKind::Review { body: text, .. } => Some(json!([event.id, event.by.login, text])),
                    _ => None,
                }))
            }
            Self::LineComments => {
                let read = client.thread(issue).await?;
                set(read.line_comments().map(|(_, one)| json!([one.id, one.place.path, one.body])))
            }
            Self::Protection => client.branch_rules("1").await?.is_protected.into(),
            Self::Permission => client.may_write("1").await?.into(),
            Self::BranchHead => client.branch_head("1").await?.into(),
            Self::Statuses | Self::Jobs | Self::WorkflowRuns => {
                let jobs = client.ci_jobs("1").await?;
                assert!(jobs.iter().all(|job| job.state != CiState::Unreadable), "{jobs:?}");
                set(jobs.iter().map(|job| {
                    let name = job.key.workflow.as_ref().unwrap_or(&job.key.name);
                    json!([name, job.state == CiState::Passed])
                }))
            }
            Self::NewComment => client.comment(issue, "text").await?.into(),
            Self::NewPullRequest => {
                let (number, url) = client.open_pull_request(&new_pull("fix")).await?;
                json!([number, url])
            }
        })
    }

    /// The same values as the recording has them.
    fn expected(self, body: &Value) -> Value {
        let get = |pointers: &str| field(body, pointers);
        let author = |item: &Value| field(item, "/user/login /author/username /actor/login");
        let event = |item: &Value| json!([item["id"], author(item), field(item, "/body /label/name")]);
        let all = items(body).iter();
        match self {
            Self::Repository => {
                json!([
                    get("/full_name /path_with_namespace"),
                    body["default_branch"].as_str().unwrap_or("main")
                ])
            }
            Self::Changes => set(all.map(|item| field(item, "/number /iid"))),
            Self::Issue => {
                let labels = Vec::from_iter(
                    items(&body["labels"]).iter().map(|label| label.get("name").unwrap_or(label)),
                );
                let is_open = body["state"] != "closed";
                json!([
                    get("/html_url /web_url"),
                    body["title"],
                    get("/body /description"),
                    author(body),
                    is_open,
                    labels
                ])
            }
            Self::PullRequest => {
                let is_merged = body["merged"] == true || body["state"] == "merged";
                json!([
                    get("/head/sha /sha"),
                    get("/base/ref /target_branch"),
                    is_merged,
                    body["draft"] == true
                ])
            }
            Self::Comments => set(all.filter(|item| item["system"] != true).map(event)),
            Self::Labellings => set(all.filter(|item| item["event"] == "labeled").map(event)),
            Self::Reviews => set(all.filter(|item| item["state"] != "PENDING").map(event)),
            Self::LineComments => {
                set(in_reviews(body).map(|item| json!([item["id"], item["path"], item["body"]])))
            }
            Self::Protection => get("/protected"),
            Self::Permission => json!(body["permission"] == "admin" || body["permission"] == "write"),
            Self::BranchHead => get("/commit/id"),
            Self::Statuses | Self::Jobs | Self::WorkflowRuns => set(newest_jobs(body).map(|job| {
                let state = field(job, "/conclusion /state /status");
                json!([field(job, "/context /name"), state == "success" || state == "neutral"])
            })),
            Self::NewComment => get("/id"),
            Self::NewPullRequest => json!([body["number"], body["html_url"]]),
        }
    }
}

async fn replay(forge: &str, api_version: u8, cases: &[Case]) {
    let file = needs::require(needs::tool("the forges' recorded responses", "recordings/responses.jsonl"));
    let text = std::fs::read_to_string(file).unwrap();
    let recordings = text.lines().map(|line| serde_json::from_str::<Recording>(line).unwrap());
    let recordings = Vec::from_iter(recordings.filter(|recording| recording.forge == forge));

    let bodies = Bodies::default();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let site = format!("http://{}", listener.local_addr().unwrap());
    let router: Router = Router::new().fallback(respond).with_state(Arc::clone(&bodies));
    tokio::spawn(async move { axum::serve(listener, router).await });
    let kind = Kind::parse(forge).unwrap();
    let address = Address {
        kind,
        api_url: format!("{site}/api/v{api_version}"),
        repository: "owner/web".into(),
        git_url: format!("{site}/owner/web.git"),
    };
    let client = connect(&address, &Login::Token("made-up".into()), AddressRule::OPERATOR).unwrap();

    let mut failures = Vec::new();
    for &(pattern, check, minimum, current_field) in cases {
        let path = pattern.split_once('/').unwrap_or_default().1.replace(['#', '*'], "1");
        let mut decoded = 0;
        for Recording { source, body, .. } in recordings.iter().filter(|one| one.answers(pattern)) {
            let mut served = stand_ins(kind, check, body);
            served.insert(path.clone(), body.clone());
            *bodies.lock() = served;
            let is_current = items(body).iter().all(|item| item.get(current_field).is_some());
            let expected = is_current.then(|| check.expected(body));
            match (check.read(&*client).await, expected) {
                (Ok(found), Some(expected)) if found == expected => decoded += 1,
                (Err(Error::Unavailable(_)), None) => {}
                (found, expected) => {
                    failures.push(format!("{source}, {pattern}: {found:?}, not {expected:?}"))
                }
            }
        }
        if decoded < minimum {
            failures.push(format!("{pattern}: {decoded} responses decode, not {minimum}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[tokio::test]
async fn responses_of_github_decode() {
    replay("github", 3, GITHUB).await;
}

#[tokio::test]
async fn responses_of_gitlab_decode() {
    replay("gitlab", 4, GITLAB).await;
}

#[tokio::test]
async fn responses_of_forgejo_decode() {
    replay("forgejo", 1, FORGEJO).await;
}
