"""Does with python-gitlab what the product's client does, so that a route which only we believe in shows."""

import os

import gitlab

client = gitlab.Gitlab(os.environ["GITLAB_HOST"], private_token=os.environ["GITLAB_TOKEN"])
client.auth()
assert client.personal_access_tokens.get("self").scopes == ["api"]
assert client.user.keys.list() == []
project = client.projects.get("acme/owner/web")
assert project.path_with_namespace == "acme/owner/site"
reader = client.users.list(username="reader")[0]
assert project.members_all.get(reader.id).access_level == gitlab.const.AccessLevel.REPORTER
assert project.protectedbranches.list() == []
assert project.approvalrules.list()[0].approvals_required == 0
assert project.files.raw("a.txt", ref="main") == b"one\ntwo\n"
assert project.upload("a.png", filedata=b"1")["url"].endswith("/a.png")
project.labels.create({"name": "agent", "color": "#5319e7"})

for number in range(25):
    issue = project.issues.create({"title": str(number)})
assert len(project.issues.list(get_all=True, updated_after="2020-01-01T00:00:00Z")) == 25
project.issues.update(issue.iid, {"add_labels": "agent"})
assert issue.resourcelabelevents.list()[0].label["name"] == "agent"
note = issue.notes.create({"body": "one"})
note.body = "two"
note.save()
note.awardemojis.create({"name": "eyes"})
assert issue.discussions.list()[0].attributes["notes"][0]["body"] == "two"

request = project.mergerequests.list(source_branch="fix")[0]
request.description = f"Implements #{issue.iid}"
request.save()
assert issue.closed_by()[0]["iid"] == request.iid
file = request.diffs.get(request.diffs.list()[0].id).diffs[0]
position = {"position_type": "text", "old_path": file["old_path"], "new_path": file["new_path"], "new_line": 1}
discussion = request.discussions.create({"body": "Why?", "position": request.diff_refs | position})
discussion.notes.create({"body": "Because."})
discussion.resolved = True
discussion.save()
request.approve()
assert request.approvals.get().approved_by[0]["user"]["username"] == "bot"

commit = project.commits.get(project.branches.get("fix").commit["id"])
assert commit.merge_requests()[0]["iid"] == 1
commit.statuses.create({"name": "ours", "state": "success"})
assert [status.name for status in commit.statuses.list(stage="external")] == ["ours"]
bridge = project.pipelines.list(sha=commit.id)[0].bridges.list()[0]
child = project.pipelines.get(bridge.downstream_pipeline["id"])
assert b"off by one" in project.jobs.get(child.jobs.list()[0].id, lazy=True).trace()
child.retry()
assert child.jobs.list()[0].status == "pending"
