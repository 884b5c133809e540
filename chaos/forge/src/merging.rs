//! How a repository lets pull requests be merged.

use serde_json::json;

use crate::{Kind, OWNER, Repo};

impl Repo {
    /// On GitLab, that is the method `ff` without squashing.
    pub fn allow_only_rebase(&self) {
        let settings = match self.forge.kind() {
            Kind::GitHub => json!({"allow_merge_commit": false, "allow_squash_merge": false}),
            Kind::Gitea => json!({
                "has_pull_requests": true, "allow_merge_commits": false, "allow_squash_merge": false, "allow_rebase": true,
                "allow_rebase_explicit": false, "allow_fast_forward_only_merge": false, "default_merge_style": "rebase",
            }),
            Kind::GitLab => {
                return self.in_gitlab(|project| {
                    project.fields["merge_method"] = json!("ff");
                    project.fields["squash_option"] = json!("never");
                });
            }
        };
        self.api(OWNER, "PATCH", "", settings);
    }
}
