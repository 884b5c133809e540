//! Decides from `rules`, `only`, `except` and `when` whether a GitLab job runs for a merge request.

use serde_json::{Value, json};

use super::{Trigger, expression};
use crate::Variables;
use crate::pattern::{is_in, is_like};
use crate::tree::{items, merge, text_of, texts};

/// When the job runs, and the rule that says so.
pub(super) fn select<'a>(job: &'a Value, variables: &Variables) -> Option<(Trigger, &'a Value)> {
    let push = |branch: &str| json!({"CI_PIPELINE_SOURCE": "push", "CI_COMMIT_BRANCH": branch, "CI_COMMIT_REF_NAME": branch});
    let merge_request = json!({
        "CI_PIPELINE_SOURCE": "merge_request_event", "CI_MERGE_REQUEST_ID": "1", "CI_MERGE_REQUEST_IID": "1",
        "CI_MERGE_REQUEST_TARGET_BRANCH_NAME": "main", "CI_COMMIT_REF_NAME": "topic",
    });
    let pipelines = [
        (Trigger::PullRequest, "merge_requests", merge_request),
        (Trigger::PullRequest, "branches pushes", push("topic")),
        (Trigger::Push, "branches pushes main master develop", push("main")),
    ];
    pipelines.into_iter().find_map(|(trigger, refs, mut env)| {
        env["CI_DEFAULT_BRANCH"] = "main".into();
        merge(&mut env, &json!(variables));
        let rule = matching_rule(job, refs, &json!({"vars": env}))?;
        let when = text_of(rule.get("when").unwrap_or_else(|| &job["when"]));
        (!is_in(&when, "never manual on_failure")).then_some((trigger, rule))
    })
}

fn matching_rule<'a>(job: &'a Value, refs: &str, context: &Value) -> Option<&'a Value> {
    if let Some(rules) = job.get("rules") {
        return items(rules).iter().find(|rule| {
            rule["if"]
                .as_str()
                .is_none_or(|test| holds(test, context).unwrap_or_else(|| rule["when"] != "never"))
        });
    }
    // For the refs and for the variables: whether any fits, if there are any.
    let fits = |filter: &Value| {
        let by_ref = texts(filter.get("refs").unwrap_or(filter)).map(|name| is_in(name, refs)).max();
        [by_ref, texts(&filter["variables"]).filter_map(|test| holds(test, context)).max()]
    };
    (!fits(&job["only"]).contains(&Some(false)) && !fits(&job["except"]).contains(&Some(true)))
        .then(|| &job["only"])
}

/// Rewrites the condition in the syntax of workflows, and evaluates that.
fn holds(test: &str, context: &Value) -> Option<bool> {
    let mut converted = String::new();
    let mut rest = test;
    while let Some(at) = rest.find(['$', '"', '\'']) {
        converted += &rest[..at];
        let (mark, after) = rest[at..].split_at(1);
        if mark != "$" {
            let (text, after) = after.split_once(mark)?;
            converted += &format!("'{}'", text.replace('\'', "''"));
            rest = after;
            continue;
        }
        rest = after.trim_start_matches(|c: char| c.is_alphanumeric() || "_{}".contains(c));
        let name = after[..after.len() - rest.len()].trim_matches(['{', '}']);
        if let Some((operator @ ("=~" | "!~"), after)) = rest.trim_start().split_at_checked(2) {
            let after = after.trim_start().strip_prefix('/')?;
            let (end, _) = after.match_indices('/').find(|(at, _)| !after[..*at].ends_with('\\'))?;
            let is_match = matches(&text_of(&context["vars"][name]), &after[..end]);
            converted += &(is_match == (operator == "=~")).to_string();
            rest = after[end + 1..].trim_start_matches('i');
        } else if is_in(name, "CI_PROJECT_* CI_SERVER_*") {
            converted += "unknown";
        } else {
            converted += &format!("vars.{name}");
        }
    }
    expression::condition(&(converted + rest).into(), context)
}

/// Understands alternatives and `.*`, which is enough for the few values that the variables have here.
fn matches(value: &str, regex: &str) -> bool {
    let plain = regex.replace(['^', '$', '(', ')', '\\'], "").replace(".*", "*").replace(".+", "*");
    !value.is_empty() && plain.split('|').any(|choice| is_like(value, &format!("*{choice}*")))
}
