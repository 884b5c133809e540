//! Pull requests, their reviews and their merges.

use std::fs;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use stratavore_forge::text::Dialect;

use super::issues::Issue;
use super::repository::unserved;
use super::{Call, Failure, Outcome, Repository, created, date, merged, new_id, not_found, require, user};
use crate::git::Bare;
use crate::{OWNER, items, now, text};

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Pull {
    branch: String,
    head: String,
    base: String,
    pub(super) is_draft: bool,
    pub(super) merged_at: Value,
    pub(super) reviews: Vec<Value>,
    pub(super) comments: Vec<Value>,
    /// The ids of the first comments of resolved threads.
    #[serde(default)]
    pub(super) resolved: Vec<Value>,
    #[serde(default)]
    reviewers: Vec<Value>,
}

impl Pull {
    /// Adds the hunk up to the comment's last line. A comment outside the diff fails its whole review.
    fn place(&self, git: &Bare, commit: &str, comment: &Value) -> Result<Value, Failure> {
        require(
            git.attempt(&["merge-base", "--is-ancestor", commit, &self.head]).is_ok(),
            422,
            "The commitOID is not part of the pull request",
        )?;
        let diff = git.run(&["diff", &format!("{}...{commit}", self.base), "--", text(&comment["path"])]);
        let (own, other) = if comment["side"] == "LEFT" { ('-', '+') } else { ('+', '-') };
        let last = crate::number(&comment["line"]);
        let first = comment["start_line"].as_u64();
        require(first < Some(last), 422, "The start line must precede the end line")?;
        let up_to_line = |hunk: &str| {
            let start: u64 = hunk.split(own).nth(1)?.split([',', ' ']).next()?.parse().ok()?;
            first.unwrap_or(last).checked_sub(start)?;
            let (end, _) = hunk
                .lines()
                .enumerate()
                .skip(1)
                .filter(|(_, line)| !line.starts_with([other, '\\']))
                .nth((last - start) as usize)?;
            Some(format!("@@{}", Vec::from_iter(hunk.lines().take(end + 1)).join("\n")))
        };
        let hunk = diff
            .split("\n@@")
            .skip(1)
            .find_map(up_to_line)
            .ok_or_else(|| (422, "Line could not be resolved".to_owned()))?;
        Ok(merged(comment.clone(), json!({"diff_hunk": hunk, "original_start_line": first})))
    }

    fn review(&mut self, call: &Call<'_>, state: &str, body: &str, comments: &[Value]) {
        let (id, by) = (new_id(), json!({"user": call.user(), "commit_id": self.head}));
        for comment in comments {
            let own = created(json!({"pull_request_review_id": id, "original_line": comment["line"]}));
            self.comments.push(merged(comment.clone(), merged(own, by.clone())));
        }
        let mut review =
            merged(by, json!({"id": id, "node_id": format!("PRR_{id}"), "state": state, "body": body}));
        self.reviewers.retain(|reviewer| *reviewer != call.user());
        if state != "PENDING" {
            review["submitted_at"] = date(now());
        }
        self.reviews.push(review);
    }
}

impl Repository {
    pub(crate) fn resolved_threads(&self, number: u64) -> usize {
        self.issues[&number].pull.as_ref().map_or(0, |pull| pull.resolved.len())
    }

    pub(crate) fn notice_pushes(&mut self) {
        let refs = self.git.run(&["for-each-ref", "--format=%(refname:strip=2) %(objectname)", "refs/heads"]);
        self.heads = refs
            .lines()
            .filter_map(|line| line.split_once(' '))
            .map(|(name, id)| (name.into(), id.into()))
            .collect();
        for (number, issue) in self.issues.iter_mut().filter(|(_, issue)| issue.fields["state"] == "open") {
            let Some(pull) = &mut issue.pull else { continue };
            match self.heads.get(&pull.branch) {
                None => issue.set_state("closed"),
                // Only the button on a merged pull request's page moves those above it (cli/cli#1168).
                Some(_) if !self.heads.contains_key(&pull.base) => issue.set_state("closed"),
                Some(head) if *head == pull.head => {}
                Some(head) => {
                    pull.head.clone_from(head);
                    write_pull_ref(&self.git, *number, head);
                    issue.touch();
                }
            }
        }
    }

    pub(super) fn pull_in_list(&self, issue: &Issue) -> Option<Value> {
        let pull = issue.pull.as_ref()?;
        let end = |branch: &str, commit: &str| json!({"ref": branch, "label": format!("{OWNER}:{branch}"), "sha": commit, "repo": self.json(), "user": user(OWNER)});
        let own = json!({
            "html_url": format!("{}/pull/{}", self.url(), issue.fields["number"]), "draft": pull.is_draft, "merged_at": pull.merged_at,
            "requested_reviewers": pull.reviewers,
            "head": end(&pull.branch, &pull.head), "base": end(&pull.base, self.heads.get(&pull.base).unwrap_or(&pull.head)),
        });
        Some(merged(issue.fields.clone(), own))
    }

    fn whole_pull(&self, status: u16, number: u64) -> Outcome {
        let mut pull = self.pull_in_list(&self.issues[&number]).ok_or_else(not_found)?;
        pull["merged"] = json!(pull["merged_at"].is_string());
        Ok((status, pull))
    }

    pub(super) fn answer_pulls(&mut self, call: &Call<'_>) -> Outcome {
        match (call.operation.id(), call.number("pull_number")) {
            ("pulls/create", _) => self.open_pull(call),
            ("pulls/list", _) => {
                // GitHub ignores a filter without an owner.
                let head = call.request.parameter("head").filter(|head| head.contains(':'));
                let is_wanted = |pull: &Pull| {
                    head.as_ref().is_none_or(|head| *head == format!("{OWNER}:{}", pull.branch))
                };
                let listed =
                    self.listed(call).into_iter().filter(|issue| issue.pull.as_ref().is_some_and(is_wanted));
                Ok((200, listed.filter_map(|issue| self.pull_in_list(issue)).collect()))
            }
            ("pulls/merge", Some(number)) => self.merge(number, call),
            (_, Some(number)) => self.answer_pull(number, call),
            _ => Err(unserved()),
        }
    }

    fn answer_pull(&mut self, number: u64, call: &Call<'_>) -> Outcome {
        let as_writer = self.require_writer(&call.login);
        let issue = self.issues.get_mut(&number).ok_or_else(not_found)?;
        let pull = issue.pull.as_mut().ok_or_else(not_found)?;
        let is_author = issue.fields["user"] == call.user();
        let written = match call.operation.id() {
            "pulls/get" => return self.whole_pull(200, number),
            "pulls/list-reviews" => return Ok((200, json!(pull.reviews))),
            "pulls/list-review-comments" => return Ok((200, json!(pull.comments))),
            "pulls/get-review" => {
                return pull
                    .reviews
                    .iter()
                    .find(|review| review["id"].as_u64() == call.number("review_id"))
                    .map(|review| (200, review.clone()))
                    .ok_or_else(not_found);
            }
            "pulls/request-reviewers" => {
                for login in items(&call.body["reviewers"]).iter().map(text) {
                    let is_member = self.collaborators.contains_key(login);
                    require(is_member, 422, "Reviews may only be requested from collaborators.")?;
                    let is_other = issue.fields["user"] != user(login);
                    require(is_other, 422, "Review cannot be requested from pull request author.")?;
                    pull.reviewers.retain(|other| *other != user(login));
                    pull.reviewers.push(user(login));
                }
                for login in items(&call.body["reviewers"]).iter().map(text) {
                    let event = json!({"event": "review_requested", "requested_reviewer": user(login), "review_requester": call.user()});
                    issue.record(call, event);
                }
                return Ok((201, json!(self.pull_in_list(&self.issues[&number]))));
            }
            "pulls/update" => {
                if !is_author {
                    as_writer?;
                }
                if let Some(base) = call.body["base"].as_str() {
                    let is_open = issue.fields["state"] == "open";
                    require(is_open, 422, "Cannot change the base branch of a closed pull request.")?;
                    let unknown = format!("Proposed base branch '{base}' was not found");
                    require(self.heads.contains_key(base), 422, &unknown)?;
                    pull.base = base.into();
                    issue.touch();
                }
                issue.edit(call);
                return self.whole_pull(200, number);
            }
            "pulls/create-review" => {
                let state = match text(&call.body["event"]) {
                    "" => "PENDING",
                    "COMMENT" => "COMMENTED",
                    _ if is_author => return Err((403, "Can not judge your own pull request".into())),
                    "APPROVE" => "APPROVED",
                    _ => "CHANGES_REQUESTED",
                };
                let commit = call.body["commit_id"].as_str().unwrap_or(&pull.head);
                let comments: Result<Vec<_>, _> = items(&call.body["comments"])
                    .iter()
                    .map(|comment| pull.place(&self.git, commit, comment))
                    .collect();
                pull.review(call, state, text(&call.body["body"]), &comments?);
                (200, json!(pull.reviews.last()))
            }
            "pulls/create-reply-for-review-comment" => {
                let id = call.number("comment_id");
                let first = pull
                    .comments
                    .iter()
                    .find(|comment| comment["id"].as_u64() == id && comment["in_reply_to_id"].is_null())
                    .ok_or_else(not_found)?;
                let reply = merged(first.clone(), json!({"in_reply_to_id": id, "body": call.body["body"]}));
                pull.review(call, "COMMENTED", "", &[reply]);
                (201, json!(pull.comments.last()))
            }
            _ => return Err(unserved()),
        };
        issue.touch();
        Ok(written)
    }

    fn open_pull(&mut self, call: &Call<'_>) -> Outcome {
        let (branch, base, is_draft) =
            (text(&call.body["head"]), text(&call.body["base"]), call.body["draft"] == true);
        require(
            !is_draft || call.options.has_drafts,
            422,
            "Draft pull requests are not supported in this repository.",
        )?;
        require(
            self.heads.contains_key(branch) && self.heads.contains_key(base),
            422,
            "head or base is invalid",
        )?;
        let head = self.heads[branch].clone();
        require(head != self.heads[base], 422, &format!("No commits between {base} and {branch}"))?;
        let is_same = |pull: &Pull| pull.branch == branch && pull.base == base;
        let exists = self
            .issues
            .values()
            .any(|issue| issue.pull.as_ref().is_some_and(is_same) && issue.fields["state"] == "open");
        require(!exists, 422, &format!("A pull request already exists for {OWNER}:{branch}."))?;
        let pull = Pull {
            branch: branch.into(),
            head: head.clone(),
            base: base.into(),
            is_draft,
            ..Pull::default()
        };
        let number = self.open_issue(call, Some(pull))?;
        write_pull_ref(&self.git, number, &head);
        self.whole_pull(201, number)
    }

    fn merge(&mut self, number: u64, call: &Call<'_>) -> Outcome {
        self.require_writer(&call.login)?;
        let issue = self.issues.get(&number).ok_or_else(not_found)?;
        let pull = issue.pull.as_ref().ok_or_else(not_found)?;
        require(!pull.is_draft, 405, "Pull Request is still a draft")?;
        require(issue.fields["state"] == "open", 405, "Pull Request is not mergeable")?;
        let message = format!(
            "Merge pull request #{number} from {OWNER}/{}\n\n{}",
            pull.branch,
            text(&issue.fields["title"])
        );
        let commit = self.merge_by(&call.body["merge_method"], &pull.base, &pull.head, &message)?;
        let issue = self.issues.get_mut(&number).ok_or_else(not_found)?;
        let pull = issue.pull.as_mut().ok_or_else(not_found)?;
        let base = &self.heads[&pull.base];
        self.git.run(&["update-ref", &format!("refs/heads/{}", pull.base), &commit, base]);
        let mut closed = vec![format!("#{number}")];
        if pull.base == "main" {
            closed.extend(Dialect::GitHub.closed_issues(text(&issue.fields["body"])));
            closed.extend(
                self.git
                    .log(&format!("{base}..{commit}"))
                    .iter()
                    .flat_map(|commit| Dialect::GitHub.closed_issues(&commit.message)),
            );
        }
        pull.merged_at = date(now());
        for reference in closed {
            let number = reference
                .trim_start_matches(self.name())
                .strip_prefix('#')
                .and_then(|number| number.parse().ok());
            if let Some(issue) = number.and_then(|number| self.issues.get_mut(&number)) {
                issue.set_state("closed");
            }
        }
        self.notice_pushes();
        Ok((200, json!({"sha": commit, "merged": true, "message": "Pull Request successfully merged"})))
    }
}

/// Without git, since a benchmark opens thousands.
fn write_pull_ref(git: &Bare, number: u64, commit: &str) {
    let dir = git.0.join(format!("refs/pull/{number}"));
    fs::create_dir_all(&dir).expect("a directory");
    fs::write(dir.join("head.lock"), format!("{commit}\n")).expect("a ref");
    fs::rename(dir.join("head.lock"), dir.join("head")).expect("a ref");
}
