//! The steps that connect a project to GitLab, and leave a merged, a closed and an open merge request for `outcomes` to count.

use crate::release::automation::Scenario;
use crate::release::automation::pulls::PROJECT;

use super::tasks::{ANSWER, FIX};

/// The session of the merge request that waits for a review.
pub const READY: &str = "web-issue-1";

pub(super) const FILES: [(&str, &str); 3] = [
    ("app", "echo 1\n"),
    ("tests/old", "[ $(sh app) -gt 0 ]\n"),
    (".stratavore.yaml", "checks: for one in tests/*; do sh $one || exit 1; done\n"),
];

const SETTINGS: &str = "--poll 1s --ci-wait 1ms --ci-timeout 3h --cost-limit 50 --reviewer owner --max-open 9 \
    --ignore-job nightly* --branch-prefix bot/ --sign-off --push-to-author";

pub(super) fn run(scenario: &mut Scenario) {
    scenario.forge_project();
    scenario.gives("forge connect", &format!("{PROJECT} {SETTINGS}"), &scenario.farm.forge.token());
    let farm = &scenario.farm;
    farm.assign("Print the next number", &format!("{FIX} ;; say: {ANSWER}"));
    for name in ["merged", "closed"] {
        scenario.launch_script(PROJECT, &format!("--name {name} --pr"), &format!("touch {name}"));
    }
    farm.await_evidence(&farm.await_ready(READY), "success", "tests/new");
    farm.repo.close("writer", farm.await_ready("closed").number);
    farm.repo.merge("writer", farm.await_ready("merged").number);
    for name in ["merged", "closed"] {
        farm.await_pull(name, name, "");
    }
}
