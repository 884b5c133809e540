//! [`crate::Repo`] says what people do and see in the words of GitHub's API. This does the same on GitLab. The product never comes here.

use serde_json::{Value, json};

use super::merge_requests::diff_lines;
use super::threads::Thread;
use super::{Call, DEVELOPER, GitLab, Outcome, Project, REPORTER, user, word};
use crate::fake::own_token;
use crate::{Reply, Request, items, number, text};

const MERGE_REQUESTS: &str = "merge_requests";

struct Person<'a> {
    project: &'a mut Project,
    name: &'a str,
}

fn each(list: &Value, convert: impl Fn(&Value) -> Value) -> Value {
    items(list).iter().map(convert).collect()
}

fn login(user: &Value) -> Value {
    json!({"login": user["username"]})
}

fn thread(item: &Value) -> Value {
    let title = text(&item["title"]);
    json!({
        "id": item["id"], "number": item["iid"], "user": login(&item["author"]), "body": item["description"],
        "title": title.strip_prefix("Draft: ").unwrap_or(title), "state": text(&item["state"]).replace("opened", "open"),
        "labels": each(&item["labels"], |name| json!({"name": name})), "assignees": each(&item["assignees"], login),
        "requested_reviewers": each(&item["reviewers"], login), "html_url": item["web_url"], "draft": item["draft"],
        "head": {"ref": item["source_branch"], "sha": item["sha"]}, "base": {"ref": item["target_branch"]},
        "merged_at": item["merged_at"],
    })
}

/// GitLab has no id for a review, so that of its first note serves.
fn comment(note: &Value) -> Value {
    json!({
        "id": note["id"], "pull_request_review_id": note["id"], "user": login(&note["author"]), "body": note["body"],
        "path": note["position"]["new_path"], "line": note["position"]["new_line"], "state": "COMMENTED",
    })
}

impl Thread {
    fn written(&self) -> impl Iterator<Item = &Value> {
        self.notes.iter().map(|note| &note.fields).filter(|note| note["system"] == false)
    }

    /// What the page sends for a click on a line.
    fn position(&self, comment: &Value) -> Value {
        let files = items(&self.versions[0]["diffs"]);
        let file = files.iter().find(|file| file["new_path"] == comment["path"]).expect("a changed file");
        let mut lines = diff_lines(text(&file["diff"])).into_iter();
        let line = lines.find(|(old, new)| {
            *(if comment["side"] == "LEFT" { old } else { new }) == comment["line"].as_u64()
        });
        let (old, new) = line.expect("a line of the diff");
        let place = json!({
            "position_type": "text", "old_path": file["old_path"], "new_path": file["new_path"], "old_line": old, "new_line": new,
        });
        crate::fake::merged(self.fields["diff_refs"].clone(), place)
    }
}

impl GitLab {
    /// A path that does not begin with `/repos/` is one of GitLab's own.
    pub(crate) fn as_user(&self, name: &str, method: &str, path: &str, body: &Value) -> Reply {
        let Some(path) = path.strip_prefix("/repos/") else {
            return self.answer(
                &Request::new(method, &format!("/api/v4{path}"), body)
                    .with("private-token", &own_token(name)),
            );
        };
        let path = Vec::from_iter(path.split('?').next().unwrap_or_default().split('/'));
        let mut state = self.state.lock();
        let mut person = Person { project: state.find(&path[..3].join("/")).expect("the project"), name };
        let outcome =
            if method == "GET" { person.look(&path[3..]) } else { person.act(method, &path[3..], body) };
        outcome.map_or_else(|reply| *reply, |body| Reply::json(200, &body))
    }
}

impl Project {
    fn kind_of(&self, iid: u64) -> &'static str {
        if self.issues.contains_key(&iid) { "issues" } else { MERGE_REQUESTS }
    }

    /// The uploads that a merge request shows, and does not merely name. An issue can have the same number.
    pub(crate) fn images(&mut self, iid: u64) -> Vec<Vec<u8>> {
        let thread = self.thread(MERGE_REQUESTS, iid);
        let texts = thread.written().map(|note| &note["body"]).chain([&thread.fields["description"]]);
        let texts = String::from_iter(texts.map(text));
        self.uploads
            .iter()
            .filter(|(url, _)| texts.contains(&format!("{url})")))
            .map(|(_, content)| content.clone())
            .collect()
    }

    pub(crate) fn resolved_threads(&self, iid: u64) -> usize {
        let resolved = self.merge_requests[&iid].notes.iter().filter(|note| note.fields["resolved"] == true);
        std::collections::BTreeSet::from_iter(resolved.map(|note| &note.discussion)).len()
    }

    pub(crate) fn review_requests(&self, iid: u64) -> usize {
        let notes = self.merge_requests[&iid].notes.iter();
        notes.filter(|note| text(&note.fields["body"]).starts_with("requested review from")).count()
    }
}

impl Person<'_> {
    fn call(&mut self, method: &str, path: &str, mut params: Value) -> Outcome {
        if let Some(params) = params.as_object_mut() {
            params.retain(|_, value| !value.is_null());
        }
        let call = Call { request: &Request::new(method, path, &params), user: self.name, params };
        self.project.answer(&call, &Vec::from_iter(path.split_terminator('/')))
    }

    fn locate(&self, kind: &str, iid: &str) -> (&'static str, u64) {
        let iid = iid.parse().expect("a number");
        (if kind == "pulls" { MERGE_REQUESTS } else { self.project.kind_of(iid) }, iid)
    }

    fn thread_with(&mut self, note: &str) -> (&'static str, u64) {
        let has_it = |(_, thread): &(&u64, &Thread)| thread.written().any(|other| word(&other["id"]) == note);
        let find = |kind| Some((kind, *self.project.threads(kind).iter().find(has_it)?.0));
        ["issues", MERGE_REQUESTS].into_iter().find_map(find).expect("the note")
    }

    fn look(&mut self, path: &[&str]) -> Outcome {
        match *path {
            [] | ["labels"] => self.call("GET", &path.concat(), Value::Null),
            [kind] => {
                Ok(each(&self.call("GET", &kind.replace("pulls", MERGE_REQUESTS), Value::Null)?, thread))
            }
            ["commits", sha, "status"] => {
                let all = self.call("GET", &format!("repository/commits/{sha}/statuses"), Value::Null)?;
                let convert = |job: &Value| json!({"context": job["name"], "state": text(&job["status"]).replace("failed", "failure")});
                Ok(json!({"statuses": Value::from_iter(items(&all).iter().rev().map(convert))}))
            }
            ["issues", "comments", id, "reactions"] => {
                let (kind, iid) = self.thread_with(id);
                let awards =
                    self.project.thread(kind, iid).awards.iter().filter(|(note, _)| *note == id.parse().ok());
                Ok(awards.map(|(_, name)| json!({"user": {"login": name}})).collect())
            }
            [named, iid, ref rest @ ..] => {
                let (kind, iid) = self.locate(named, iid);
                let found = self.project.thread(kind, iid);
                let notes = Vec::from_iter(found.written());
                let is_on_line = |note: &Value| note["type"] == "DiffNote";
                Ok(match rest {
                    [] => thread(&found.fields),
                    // A summary follows the comments on lines.
                    ["reviews"] => {
                        let ends =
                            notes.windows(2).filter(|pair| is_on_line(pair[0]) && !is_on_line(pair[1]));
                        ends.map(|pair| comment(pair[1])).collect()
                    }
                    _ => notes
                        .into_iter()
                        .filter(|note| is_on_line(note) == (named == "pulls"))
                        .map(comment)
                        .collect(),
                })
            }
        }
    }

    fn act(&mut self, method: &str, path: &[&str], body: &Value) -> Outcome {
        let texts = json!({
            "title": body["title"], "description": body["body"], "source_branch": body["head"], "target_branch": body["base"],
            "state_event": body["state"].as_str().map(|state| if state == "open" { "reopen" } else { "close" }),
        });
        match *path {
            [] => {
                let Project { paths, fields, .. } = &mut *self.project;
                match body["name"].as_str().zip(paths[0].rsplit_once('/')) {
                    Some((name, (group, _))) => paths.insert(0, format!("{group}/{name}")),
                    None => {
                        fields["visibility"] =
                            json!(if body["private"] == true { "private" } else { "public" })
                    }
                }
                Ok(json!({"full_name": paths[0]}))
            }
            ["collaborators", name] => {
                self.project
                    .members
                    .insert(name.into(), if body["permission"] == "push" { DEVELOPER } else { REPORTER });
                Ok(Value::Null)
            }
            ["labels"] => Ok(self.project.label(text(&body["name"]))),
            [kind] => Ok(thread(&self.call("POST", &kind.replace("pulls", MERGE_REQUESTS), texts)?)),
            ["statuses", _] => {
                let state = text(&body["state"]).replace("failure", "failed");
                self.call(
                    "POST",
                    &path.join("/"),
                    json!({"name": body["context"], "state": state, "description": body["description"]}),
                )
            }
            ["issues", "comments", id] => {
                let (kind, iid) = self.thread_with(id);
                self.call(&method.replace("PATCH", "PUT"), &format!("{kind}/{iid}/notes/{id}"), body.clone())
            }
            [kind, iid, ref rest @ ..] => {
                let (kind, iid) = self.locate(kind, iid);
                let at = format!("{kind}/{iid}");
                match *rest {
                    [] => self.call(&method.replace("PATCH", "PUT"), &at, texts),
                    ["labels"] => self.call("PUT", &at, json!({"add_labels": body["labels"][0]})),
                    ["labels", name] => self.call("PUT", &at, json!({"remove_labels": name})),
                    ["assignees"] => self.call(
                        "PUT",
                        &at,
                        json!({"assignee_ids": [user(text(&body["assignees"][0]))["id"]]}),
                    ),
                    ["requested_reviewers"] => self.call(
                        "PUT",
                        &at,
                        json!({"reviewer_ids": [user(text(&body["reviewers"][0]))["id"]]}),
                    ),
                    ["comments"] => self.call("POST", &format!("{at}/notes"), body.clone()),
                    ["comments", id, "replies"] => {
                        let discussion = format!("{:040x}", id.parse::<u64>().expect("an id"));
                        self.call("POST", &format!("{at}/discussions/{discussion}/notes"), body.clone())
                    }
                    ["reviews"] => self.review(iid, body),
                    ["merge"] => self.call(
                        "PUT",
                        &format!("{at}/merge"),
                        json!({"squash": body["merge_method"] == "squash"}),
                    ),
                    _ => panic!("nobody does {path:?} on GitLab"),
                }
            }
        }
    }

    /// "Submit review" publishes the comments, then the summary, and then the verdict. Until then, nobody else sees any of it.
    fn review(&mut self, iid: u64, review: &Value) -> Outcome {
        let Some(verdict) = review["event"].as_str() else { return Ok(Value::Null) };
        let at = format!("{MERGE_REQUESTS}/{iid}");
        let earlier = self.project.thread(MERGE_REQUESTS, iid).notes.len();
        for comment in items(&review["comments"]) {
            let position = self.project.thread(MERGE_REQUESTS, iid).position(comment);
            self.call(
                "POST",
                &format!("{at}/discussions"),
                json!({"body": comment["body"], "position": position}),
            )?;
        }
        if review["body"] != "" {
            self.call("POST", &format!("{at}/notes"), json!({"body": review["body"]}))?;
        }
        if verdict == "APPROVE" {
            self.call("POST", &format!("{at}/approve"), Value::Null)?;
        } else {
            let note = if verdict == "COMMENT" { "left review comments" } else { "requested changes" };
            self.project.thread(MERGE_REQUESTS, iid).add_system_note(self.name, note);
        }
        Ok(json!({"id": number(&self.project.thread(MERGE_REQUESTS, iid).notes[earlier].fields["id"])}))
    }
}
