//! A project's merge method and its option for squashing (<https://docs.gitlab.com/user/project/merge_requests/methods/>).

use serde_json::Value;

use super::Project;
use crate::text;

impl Project {
    /// The new tip of the target once the merge request is merged. `None` if it conflicts, or has to be rebased first.
    pub(super) fn merge_by_method(&self, iid: u64, asks_for_squash: &Value) -> Option<String> {
        let fields = &self.merge_requests[&iid].fields;
        let (tip, head) = (self.heads[text(&fields["target_branch"])].as_str(), text(&fields["sha"]));
        let method = text(&self.fields["merge_method"]);
        let squashes = match text(&self.fields["squash_option"]) {
            "always" => true,
            "never" => false,
            option => asks_for_squash.as_bool().unwrap_or(option == "default_on"),
        };
        if method != "merge" {
            self.git.attempt(&["merge-base", "--is-ancestor", tip, head]).ok()?;
        }
        if method == "ff" && !squashes {
            return Some(head.into());
        }
        self.merge_commit(iid, if squashes { 1 } else { 2 })
    }
}
