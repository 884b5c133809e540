//! What a team adds to a repository: rules, keys, attachments, assignments and reactions.

use std::path::PathBuf;

use serde_json::{Value, json};

use crate::git::run;
use crate::{Comment, Kind, OWNER, Project, Reply, Repo, Request, Server, isolated, items, number, text};

fn logins(users: &Value) -> Vec<String> {
    items(users).iter().map(|user| text(&user["login"]).into()).collect()
}

impl Repo {
    /// Makes a key for a user's account, and returns its private file. Their commits are signed from now on.
    pub fn add_signing_key(&self, user: &str) -> PathBuf {
        stratavore_needs::require_programs(&["ssh-keygen"]);
        let file = self.bare().key_of(user);
        let keygen = |args: &[&str], input: &str| {
            String::from_utf8_lossy(
                &run(
                    isolated("ssh-keygen", &self.bare().0).args(args).arg("-f").arg(&file),
                    input.as_bytes(),
                )
                .expect("ssh-keygen"),
            )
            .into_owned()
        };
        keygen(&["-t", "ed25519", "-N", "", "-C", user], "");
        let public = keygen(&["-y"], "");
        match &self.forge.0.server {
            Server::Fake(fake) => fake.add_signing_key(user, &public),
            Server::GitLab(gitlab) => gitlab.add_signing_key(user, &public),
            Server::Gitea(gitea) => {
                let key =
                    self.forge.api(user, "POST", "/user/keys", json!({"title": user, "key": public.trim()}));
                let fingerprint = text(&key["fingerprint"]);
                // Gitea trusts a key only after its owner has signed a token on this page.
                let page = gitea.submit(
                    user,
                    &format!("/user/settings/keys?verify_ssh={}", fingerprint.replace('+', "%2B")),
                    &[],
                );
                let token = page
                    .split('"')
                    .find(|word| word.len() == 64 && word.chars().all(|c| c.is_ascii_hexdigit()))
                    .expect("a token");
                let signature = keygen(&["-Y", "sign", "-n", "gitea"], token);
                gitea.submit(
                    user,
                    "/user/settings/keys",
                    &[
                        ("type", "verify_ssh"),
                        ("title", "none"),
                        ("content", &public),
                        ("fingerprint", fingerprint),
                        ("signature", &signature),
                    ],
                );
            }
        }
        file
    }

    /// Refuses all pushes to the branches that match a pattern such as `stratavore/*`.
    pub fn protect(&self, pattern: &str) {
        match self.forge.kind() {
            Kind::Gitea => {
                drop(self.api(OWNER, "POST", "/branch_protections", json!({"rule_name": pattern})))
            }
            Kind::GitHub => self.in_fake(|repository| repository.protect(pattern, true)),
            Kind::GitLab => self.in_gitlab(|project| project.protect(pattern, true)),
        }
    }

    pub fn unprotect(&self, pattern: &str) {
        let path = format!("/branch_protections/{}", pattern.replace('/', "%2F"));
        match self.forge.kind() {
            Kind::Gitea => drop(self.api(OWNER, "DELETE", &path, Value::Null)),
            Kind::GitHub => self.in_fake(|repository| repository.protect(pattern, false)),
            Kind::GitLab => self.in_gitlab(|project| project.protect(pattern, false)),
        }
    }

    /// Changes the project on the fake GitLab, or looks at it.
    pub fn in_gitlab<T>(&self, act: impl FnOnce(&mut Project) -> T) -> T {
        let Server::GitLab(gitlab) = &self.forge.0.server else { panic!("only GitLab can do this") };
        let mut state = gitlab.state.lock();
        let project = state.find(&self.name()).expect("the project");
        project.advance_ci();
        let result = act(project);
        project.react();
        result
    }

    /// A request in GitLab's own words. `path` is below the project.
    #[track_caller]
    pub fn gitlab_api(&self, user: &str, method: &str, path: &str, body: Value) -> Value {
        self.forge.api(user, method, &format!("/projects/{}{path}", self.name().replace('/', "%2F")), body)
    }

    /// How a text refers to a pull request.
    pub fn reference(&self, pull: u64) -> String {
        format!("{}{pull}", if self.forge.kind() == Kind::GitLab { '!' } else { '#' })
    }

    /// How often the product has asked for a review.
    pub fn review_requests(&self, pull: u64) -> usize {
        if self.forge.kind() == Kind::GitLab {
            return self.in_gitlab(|project| project.review_requests(pull));
        }
        let path = format!("/{pull}/requested_reviewers");
        self.forge.requests().iter().filter(|request| request.path.ends_with(&path)).count()
    }

    /// On the fake, a rule of a ruleset.
    pub fn add_rule(&self, pattern: &str, rule: Value) {
        self.in_fake(|repository| repository.add_rule(pattern, rule));
    }

    pub fn require_signatures(&self, pattern: &str) {
        match self.forge.kind() {
            Kind::GitLab => self.in_gitlab(Project::require_signatures),
            Kind::GitHub => self.add_rule(pattern, json!({"type": "required_signatures"})),
            Kind::Gitea => drop(self.api(
                OWNER,
                "POST",
                "/branch_protections",
                json!({"rule_name": pattern, "enable_push": true, "enable_force_push": true, "require_signed_commits": true}),
            )),
        }
    }

    /// A merge into `main` takes one approval and these jobs. On GitLab it takes the whole pipeline, which each push then starts.
    pub fn require_for_merge(&self, jobs: &[&str]) {
        if self.forge.kind() == Kind::GitLab {
            return self.in_gitlab(|project| {
                project.approvals_required = 1;
                project.fields["only_allow_merge_if_pipeline_succeeds"] = json!(true);
            });
        }
        if self.forge.kind() == Kind::Gitea {
            let rule = json!({"rule_name": "main", "enable_push": true, "required_approvals": 1, "enable_status_check": true, "status_check_contexts": jobs});
            return drop(self.api(OWNER, "POST", "/branch_protections", rule));
        }
        let checks = Vec::from_iter(jobs.iter().map(|name| json!({"context": name})));
        let reviews = json!({
            "required_approving_review_count": 1, "dismiss_stale_reviews_on_push": false, "require_code_owner_review": false,
            "require_last_push_approval": false, "required_review_thread_resolution": false,
        });
        self.add_rule("main", json!({"type": "pull_request", "parameters": reviews}));
        self.add_rule("main", json!({"type": "required_status_checks", "parameters": {"required_status_checks": checks, "strict_required_status_checks_policy": false}}));
    }

    /// Uploads a file to an issue, and returns the address that the forge's editor would put into the text.
    pub fn attach(&self, user: &str, issue: u64, name: &str, content: Vec<u8>) -> String {
        if self.forge.kind() == Kind::GitLab {
            return self.in_gitlab(|project| project.upload(name, content));
        }
        let Server::Gitea(gitea) = &self.forge.0.server else {
            let attachments = &mut self.forge.fake().attachments;
            let path = format!("/user-attachments/files/{}/{name}", attachments.len());
            attachments.insert(path.clone(), Reply::new(200, content));
            return format!("{}{path}", self.forge.url());
        };
        let head = format!(
            "--edge\r\nContent-Disposition: form-data; name=\"attachment\"; filename=\"{name}\"\r\n\r\n"
        );
        let request = Request::new(
            "POST",
            &format!("/api/v1/repos/{}/issues/{issue}/assets", self.name()),
            &Value::Null,
        );
        let request = Request { body: [head.as_bytes(), &content, b"\r\n--edge--\r\n"].concat(), ..request };
        let reply = gitea.as_user(user, request.with("content-type", "multipart/form-data; boundary=edge"));
        assert_eq!(reply.status, 201, "{}", reply.text());
        format!("/attachments/{}", text(&reply.value()["uuid"]))
    }

    /// The contents of the images that the product has put on the forge for a pull request.
    pub fn images(&self, thread: u64) -> Vec<Vec<u8>> {
        if self.forge.kind() == Kind::GitLab {
            return self.in_gitlab(|project| project.images(thread));
        }
        let Server::Gitea(gitea) = &self.forge.0.server else {
            let names = self.bare().run(&[
                "for-each-ref",
                "--format=%(objectname):%(refname:strip=3)",
                "refs/stratavore",
            ]);
            return names
                .lines()
                .map(|name| {
                    run(&mut self.bare().command(&["cat-file", "blob", name]), b"").expect("an image")
                })
                .collect();
        };
        let fetch = |asset: &Value| {
            gitea
                .as_user(
                    OWNER,
                    Request::new("GET", &format!("/attachments/{}", text(&asset["uuid"])), &Value::Null),
                )
                .body
        };
        items(&self.get(&format!("/issues/{thread}/assets"))).iter().map(fetch).collect()
    }

    pub fn assign(&self, user: &str, issue: u64, assignee: &str) {
        let (method, rest) = self.forge.either(("PATCH", ""), ("POST", "/assignees"));
        self.api(user, method, &format!("/issues/{issue}{rest}"), json!({"assignees": [assignee]}));
    }

    pub fn request_review(&self, user: &str, pull: u64, reviewer: &str) {
        self.api(
            user,
            "POST",
            &format!("/pulls/{pull}/requested_reviewers"),
            json!({"reviewers": [reviewer]}),
        );
    }

    pub fn assignees(&self, issue: u64) -> Vec<String> {
        logins(&self.get(&format!("/issues/{issue}"))["assignees"])
    }

    pub fn requested_reviewers(&self, pull: u64) -> Vec<String> {
        logins(&self.get(&format!("/pulls/{pull}"))["requested_reviewers"])
    }

    /// Who has reacted to a comment.
    pub fn reactions(&self, comment: u64) -> Vec<String> {
        logins(
            &items(&self.get(&format!("/issues/comments/{comment}/reactions")))
                .iter()
                .map(|reaction| reaction["user"].clone())
                .collect(),
        )
    }

    /// The state and the text of each.
    pub fn reviews_of(&self, user: &str, pull: u64) -> Vec<(String, String)> {
        let all = self
            .list(&format!("/pulls/{pull}/reviews?"))
            .into_iter()
            .filter(|review| review["user"]["login"] == user);
        all.map(|review| (text(&review["state"]).into(), text(&review["body"]).into())).collect()
    }

    /// Each with its `PATH:LINE`.
    pub fn line_comments(&self, pull: u64) -> Vec<(String, Comment)> {
        let of_review = |review: &Value| {
            items(&self.get(&format!("/pulls/{pull}/reviews/{}/comments", review["id"]))).to_vec()
        };
        let mut all = match self.forge.kind() {
            Kind::GitHub | Kind::GitLab => self.list(&format!("/pulls/{pull}/comments?")),
            Kind::Gitea => self
                .list(&format!("/pulls/{pull}/reviews?"))
                .iter()
                .filter(|review| review["state"] != "PENDING" && review["comments_count"] != 0)
                .flat_map(of_review)
                .collect(),
        };
        all.sort_by_key(|item| number(&item["id"]));
        let read = |item: &Value| {
            (
                format!("{}:{}", text(&item["path"]), item[self.forge.either("position", "line")]),
                Comment {
                    id: number(&item["id"]),
                    author: text(&item["user"]["login"]).into(),
                    body: text(&item["body"]).into(),
                },
            )
        };
        all.iter().map(read).collect()
    }

    /// On the fakes.
    pub fn resolved_threads(&self, pull: u64) -> usize {
        if self.forge.kind() == Kind::GitLab {
            return self.in_gitlab(|project| project.resolved_threads(pull));
        }
        self.in_fake(|repository| repository.resolved_threads(pull))
    }
}
