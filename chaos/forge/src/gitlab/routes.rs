//! The routes that the fake serves, with their parameters. GitLab ignores a parameter that it does not know, which hides a mistake. So
//! here that is a violation.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{Outcome, no_route};
use crate::{Reply, Request};

/// `~` is a project, `*` any segment, and `T` either `issues` or `merge_requests`. A parameter with `!` is required.
const ROUTES: &str = "\
GET version
GET user
GET user/keys
GET users username
GET personal_access_tokens/self
POST graphql query! variables
GET ~ license statistics with_custom_attributes
GET ~/members/all/*
GET ~/labels
POST ~/labels name! color! description
GET ~/protected_branches
GET ~/push_rule
GET ~/approval_rules
GET ~/repository/branches/*
GET ~/repository/files/*/raw ref
GET ~/repository/commits/*
GET ~/repository/commits/*/merge_requests
GET ~/repository/commits/*/statuses stage name
POST ~/statuses/* state! name ref description pipeline_id target_url
POST ~/uploads
GET ~/uploads/*/*
GET ~/issues state scope updated_after order_by sort in
POST ~/issues title! description confidential labels
PUT ~/issues/* title description state_event add_labels remove_labels assignee_ids confidential
DELETE ~/issues/*
GET ~/issues/*/closed_by
GET ~/merge_requests state scope updated_after order_by sort source_branch view
POST ~/merge_requests title! source_branch! target_branch! description remove_source_branch
GET ~/merge_requests/* include_diverged_commits_count include_rebase_in_progress render_html
PUT ~/merge_requests/* title description state_event add_labels remove_labels assignee_ids reviewer_ids target_branch
PUT ~/merge_requests/*/merge squash
POST ~/merge_requests/*/approve
POST ~/merge_requests/*/unapprove
GET ~/merge_requests/*/approvals
GET ~/merge_requests/*/versions
GET ~/merge_requests/*/versions/*
GET ~/merge_requests/*/pipelines
POST ~/merge_requests/*/pipelines
PUT ~/merge_requests/*/discussions/* resolved!
GET ~/issues/*
GET ~/T/*/resource_label_events
POST ~/T/*/award_emoji name!
GET ~/T/*/notes sort
POST ~/T/*/notes body! internal
PUT ~/T/*/notes/* body!
DELETE ~/T/*/notes/*
POST ~/T/*/notes/*/award_emoji name!
GET ~/T/*/discussions
POST ~/T/*/discussions body! position
POST ~/T/*/discussions/*/notes body!
GET ~/ci/lint content_ref
GET ~/pipelines sha ref order_by sort
GET ~/pipelines/*
GET ~/pipelines/*/jobs
GET ~/pipelines/*/bridges
GET ~/pipelines/*/trigger_jobs
POST ~/pipelines/*/retry
GET ~/jobs/*/trace";

fn fits(pattern: &str, path: &[&str]) -> bool {
    let pattern = pattern.replace('~', "projects/*");
    pattern.split('/').count() == path.len()
        && pattern.split('/').zip(path).all(|(wanted, found)| match wanted {
            "*" => !found.is_empty(),
            "T" => matches!(*found, "issues" | "merge_requests"),
            _ => wanted == *found,
        })
}

pub(super) fn params(request: &Request, path: &[&str], violations: &mut BTreeSet<String>) -> Outcome {
    let mut note = |what: &str| violations.insert(format!("{} {}: {what}", request.method, request.path));
    let mut routes = ROUTES.lines().map(|line| Vec::from_iter(line.split(' ')));
    let Some(route) = routes.find(|route| route[0] == request.method && fits(route[1], path)) else {
        note("no such route");
        return Err(no_route());
    };
    let mut params = request.value().as_object().cloned().unwrap_or_default();
    params.extend(
        url::form_urlencoded::parse(request.query.as_bytes()).map(|(key, value)| (key.into(), json!(value))),
    );
    for name in params.keys() {
        if !route[2..].iter().chain(&["page", "per_page"]).any(|known| known.trim_end_matches('!') == name) {
            note(&format!("the parameter {name} is unknown"));
        }
    }
    let mut required = route[2..].iter().filter_map(|name| name.strip_suffix('!'));
    if let Some(name) = required.find(|name| !params.contains_key(*name)) {
        let why = format!("{name} is missing");
        note(&why);
        return Err(Reply::json(400, &json!({"error": why})).into());
    }
    Ok(Value::Object(params))
}
