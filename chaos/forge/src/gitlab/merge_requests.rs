//! Merge requests: the versions of their diffs, approvals and merges.

use serde_json::{Value, json};

use super::threads::Thread;
use super::{Call, DEVELOPER, Outcome, Project, failure, no_route, not_found, stamp, user, word};
use crate::fake::new_id;
use crate::git::Bare;
use crate::{OWNER, Reply, items, text};

const KIND: &str = "merge_requests";
const CLOSING_WORDS: &str = "close closes closed closing fix fixes fixed fixing resolve resolves resolved resolving implement implements \
    implemented implementing";

/// The old and the new number of each line.
pub(super) fn diff_lines(diff: &str) -> Vec<(Option<u64>, Option<u64>)> {
    let mut old = 0..;
    let mut new = 0..;
    let mut lines = Vec::new();
    for line in diff.lines() {
        let start = |sign: char| line.split(sign).nth(1)?.split([',', ' ']).next()?.parse().ok();
        match line.chars().next() {
            Some('@') => (old, new) = (start('-').expect("a hunk").., start('+').expect("a hunk")..),
            Some('-') => lines.push((old.next(), None)),
            Some('+') => lines.push((None, new.next())),
            Some(' ') => lines.push((old.next(), new.next())),
            _ => {}
        }
    }
    lines
}

fn version(git: &Bare, start: &str, head: &str) -> Value {
    let base = git.run(&["merge-base", start, head]);
    let patch = format!("\n{}", git.run(&["-c", "core.quotePath=false", "diff", "-M", &base, head]));
    let diffs = patch.split("\ndiff --git a/").skip(1).map(|file| {
        let (old, new) = file.lines().next().and_then(|line| line.split_once(" b/")).expect("two paths");
        let diff = file.find("\n@@").map(|at| format!("{}\n", &file[at + 1..])).unwrap_or_default();
        json!({"old_path": old, "new_path": new, "diff": diff, "renamed_file": old != new})
    });
    json!({
        "id": new_id(), "head_commit_sha": head, "base_commit_sha": base, "start_commit_sha": start, "created_at": stamp(),
        "state": "collected", "diffs": Value::from_iter(diffs),
    })
}

impl Thread {
    /// A discussion moves on to the new version, unless its file has changed.
    fn add_version(&mut self, new: Value) {
        let refs = ["base", "start", "head"]
            .map(|end| (format!("{end}_sha"), new[format!("{end}_commit_sha")].clone()));
        let mut outdated = std::collections::BTreeMap::new();
        for note in
            self.notes.iter_mut().filter(|note| note.fields["position"]["head_sha"] == self.fields["sha"])
        {
            let position = &mut note.fields["position"];
            let [before, after] = [&self.versions[0], &new].map(|version| {
                items(&version["diffs"]).iter().find(|file| file["new_path"] == position["new_path"])
            });
            if before == after {
                position.as_object_mut().expect("a position").extend(refs.clone());
            } else {
                outdated.insert(note.discussion.clone(), position.clone());
            }
        }
        for (discussion, position) in outdated {
            let note = self.add_system_note(OWNER, "changed this line in [version 2 of the diff](diffs)");
            note.discussion = discussion;
            note.fields["type"] = json!("DiffNote");
            note.fields["position"] = position;
        }
        self.fields["sha"] = new["head_commit_sha"].clone();
        self.fields["diff_refs"] = Value::from_iter(refs);
        self.fields["updated_at"] = stamp();
        self.versions.insert(0, new);
    }
}

impl Project {
    pub(crate) fn notice_pushes(&mut self) {
        let refs = self.git.run(&["for-each-ref", "--format=%(refname:strip=2) %(objectname)", "refs/heads"]);
        self.heads = refs
            .lines()
            .filter_map(|line| line.split_once(' '))
            .map(|(name, id)| (name.into(), id.into()))
            .collect();
        for (iid, thread) in
            self.merge_requests.iter_mut().filter(|(_, thread)| thread.fields["state"] == "opened")
        {
            match ["target_branch", "source_branch"].map(|end| self.heads.get(text(&thread.fields[end]))) {
                [Some(start), Some(head)] if thread.fields["sha"] != **head => {
                    thread.add_version(version(&self.git, start, head));
                    if self.fields["only_allow_merge_if_pipeline_succeeds"] == true && self.engine.is_none() {
                        self.pipelines.start(head, *iid);
                    }
                }
                [_, None] => thread.set_state("closed"),
                _ => {}
            }
        }
    }

    pub(super) fn open_merge_request(&mut self, call: &Call<'_>) -> Result<u64, Box<Reply>> {
        self.require(call.user, DEVELOPER)?;
        let ends = ["source_branch", "target_branch"];
        if let Some(end) = ends.iter().find(|end| !self.heads.contains_key(text(&call.params[end]))) {
            return Err(failure(400, json!({*end: ["does not exist"]})));
        }
        let mut open = self.merge_requests.iter().filter(|(_, thread)| thread.fields["state"] == "opened");
        if let Some((iid, _)) = open.find(|(_, thread)| call.selects(&thread.fields, &ends)) {
            return Err(failure(
                409,
                [format!("Another open merge request already exists for this source branch: !{iid}")],
            ));
        }
        let fields = json!({
            "source_branch": call.params["source_branch"], "target_branch": call.params["target_branch"], "sha": null,
            "source_project_id": self.fields["id"], "target_project_id": self.fields["id"], "merged_at": null, "reviewers": [],
        });
        let iid = self.create_thread(call, KIND, fields);
        self.notice_pushes();
        Ok(iid)
    }

    /// The issues that the default `issue_closing_pattern` finds in its title, description and commits.
    pub(super) fn closed_by(&self, thread: &Thread) -> Vec<u64> {
        let fields = &thread.fields;
        let range = format!("{}..{}", text(&fields["diff_refs"]["base_sha"]), text(&fields["sha"]));
        let messages = self.git.log(&range).into_iter().map(|commit| commit.message);
        let texts =
            Vec::from_iter(messages.chain(["title", "description"].map(|name| text(&fields[name]).into())));
        let mut closed = Vec::new();
        for line in texts.join("\n").to_lowercase().lines().filter(|_| fields["target_branch"] == "main") {
            let mut is_closing = false;
            for word in line
                .split([' ', ',', ':', '*', '('])
                .filter(|word| !["", "and", "issue", "issues"].contains(word))
            {
                match word
                    .strip_prefix('#')
                    .and_then(|rest| rest.trim_end_matches(['.', ')']).parse::<u64>().ok())
                {
                    Some(issue) => closed.extend(is_closing.then_some(issue)),
                    None => is_closing = CLOSING_WORDS.split(' ').any(|known| known == word),
                }
            }
        }
        closed
    }

    /// The commit that a merge would make now, on which pipelines of merged results and of merge trains run.
    pub fn merge_result(&self, iid: u64) -> String {
        self.merge_commit(iid, 2).expect("no conflict")
    }

    pub(super) fn merge_commit(&self, iid: u64, parents: usize) -> Option<String> {
        let fields = &self.merge_requests[&iid].fields;
        let ends = [self.heads[text(&fields["target_branch"])].as_str(), text(&fields["sha"])];
        let tree = self.git.attempt(&["merge-tree", "--write-tree", ends[0], ends[1]]).ok()?;
        let mut args = vec!["commit-tree", tree.trim(), "-m", text(&fields["title"])];
        args.extend(ends[..parents].iter().flat_map(|parent| ["-p", *parent]));
        Some(self.git.run(&args))
    }

    fn merge(&mut self, call: &Call<'_>, iid: u64) -> Outcome {
        self.require(call.user, DEVELOPER)?;
        let thread = &self.merge_requests[&iid];
        let commit = self.merge_by_method(iid, &call.params["squash"]);
        let commit = commit.filter(|_| thread.fields["draft"] == false && thread.fields["state"] == "opened");
        let commit = commit.ok_or_else(|| failure(405, "405 Method Not Allowed"))?;
        self.git.run(&[
            "update-ref",
            &format!("refs/heads/{}", text(&thread.fields["target_branch"])),
            &commit,
        ]);
        for closed in self.closed_by(thread) {
            self.issues.entry(closed).and_modify(|issue| issue.set_state("closed"));
        }
        self.thread(KIND, iid).set_state("merged");
        self.notice_pushes();
        Ok(self.thread(KIND, iid).fields.clone())
    }

    pub(crate) fn drop_from_train(&mut self, iid: u64) {
        let note = "removed this merge request from the merge train because the pipeline did not succeed";
        self.thread(KIND, iid).add_system_note(OWNER, note);
    }

    pub(super) fn answer_merge_request(&mut self, call: &Call<'_>, iid: u64, path: &[&str]) -> Outcome {
        let thread = self.merge_requests.get_mut(&iid).expect("the merge request");
        match *path {
            ["merge"] => self.merge(call, iid),
            [verb @ ("approve" | "unapprove" | "approvals")] => {
                if verb != "approvals" {
                    thread.approvers.remove(call.user);
                    thread.approvers.extend((verb == "approve").then(|| call.user.into()));
                    thread.add_system_note(call.user, &format!("{verb}d this merge request"));
                }
                Ok(
                    json!({"approved_by": Value::from_iter(thread.approvers.iter().map(|name| json!({"user": user(name)})))}),
                )
            }
            ["versions"] => {
                let mut versions = thread.versions.clone();
                versions
                    .iter_mut()
                    .filter_map(Value::as_object_mut)
                    .for_each(|version| drop(version.remove("diffs")));
                Ok(versions.into())
            }
            ["versions", id] => thread
                .versions
                .iter()
                .find(|version| word(&version["id"]) == id)
                .cloned()
                .ok_or_else(|| not_found("Version")),
            ["pipelines"] => Ok(self.pipelines.list(|pipeline| {
                pipeline["ref"] == thread.fields["source_branch"]
                    || text(&pipeline["ref"]).starts_with(&format!("refs/merge-requests/{iid}/"))
            })),
            _ => Err(no_route()),
        }
    }
}
