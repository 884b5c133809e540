//! Reads `.gitlab-ci.yml` and the local files that it includes.

use serde_json::{Value, json};

use super::{DEPTH_MAX, JOBS_MAX, Job, Step, Trigger, gitlab_rules, matrix, path_filter};
use crate::pattern::{is_in, is_like, mentions};
use crate::script::WORKSPACE;
use crate::services::Service;
use crate::tree::{Tree, entries, items, merge, text_of, texts, variables};
use crate::versions::Pins;
use crate::{Omission, Reason, shell};

const FILE: &str = ".gitlab-ci.yml";
const KEYWORDS: &str =
    ".* default include stages variables workflow image services cache before_script after_script";

pub(super) fn jobs(tree: &Tree<'_>, pins: &Pins) -> Vec<Job> {
    let pipeline = load(tree, &[FILE]);
    let mut all = Vec::new();
    for (name, _) in
        entries(&pipeline).filter(|(name, job)| job.is_object() && !is_in(name, KEYWORDS)).take(JOBS_MAX + 1)
    {
        let base = Job { file: FILE.into(), name: name.clone(), ..Job::default() };
        let definition = match inherit(tree, &pipeline, name) {
            Ok(definition) => definition,
            Err(reason) => {
                tree.note(base.omission(reason.clone()).to_string());
                base.omit_unread(tree, reason);
                continue;
            }
        };
        let stage = definition["stage"].as_str().unwrap_or("test");
        let position =
            texts(&pipeline["stages"]).chain([".pre", "build", "test"]).position(|name| name == stage);
        let blocks = items(&definition["parallel"]["matrix"]).iter().take(32);
        let matrix = json!({"include": Vec::from_iter(blocks.flat_map(|block| matrix::rows(tree, &base, block, &definition, pins)))});
        for row in matrix::rows(tree, &base, &matrix, &definition, pins) {
            let of_row = matrix::job_of_row(&base, &definition["parallel"], &row);
            match job(tree, of_row, &pipeline, &definition, &row) {
                Ok(mut job) => {
                    matrix::drop_unused_services(&mut job);
                    all.push((position, job));
                }
                Err(reason) => base.omit_unread(tree, reason),
            }
        }
    }
    all.sort_by_key(|(position, _)| *position);
    all.into_iter().map(|(_, job)| job).collect()
}

/// Reads the first of the `open` files, which the others have included.
fn load(tree: &Tree<'_>, open: &[&str]) -> Value {
    let own = tree.top().data(open[0]);
    let mut pipeline = Value::Null;
    for include in items(&own["include"]).iter().take_while(|_| tree.spend(100)) {
        let Some(path) =
            include.get("local").unwrap_or(include).as_str().filter(|path| !path.contains("://"))
        else {
            let name = text_of(entries(include).next().map_or(include, |(_, name)| name));
            tree.omit(Omission {
                what: format!("an include of {}", open[0]),
                reason: Reason::Unavailable(name),
            });
            continue;
        };
        let pattern = path.trim_start_matches("./").trim_start_matches('/');
        for file in tree.top().files().filter(|file| is_like(file, pattern)).take_while(|_| tree.spend(100)) {
            if open.contains(&file) || open.len() > DEPTH_MAX {
                tree.note(format!("{file} {}", Reason::Recursive));
            } else {
                merge(&mut pipeline, &load(tree, &[&[file], open].concat()));
            }
        }
    }
    if own.is_object() {
        merge(&mut pipeline, &own);
    }
    pipeline
}

/// A job with everything that it takes from templates and defaults.
fn inherit(tree: &Tree<'_>, pipeline: &Value, name: &str) -> Result<Value, Reason> {
    let mut job = extend(tree, pipeline, name, 0)?;
    for key in ["image", "services", "before_script"] {
        if job[key].is_null() && job["inherit"]["default"] != false {
            job[key] = pipeline["default"].get(key).unwrap_or_else(|| &pipeline[key]).clone();
        }
    }
    dereference(tree, pipeline, &job, 0)
}

fn extend(tree: &Tree<'_>, pipeline: &Value, name: &str, depth: usize) -> Result<Value, Reason> {
    if depth > DEPTH_MAX || !tree.spend(4) {
        return Err(Reason::Recursive);
    }
    let own =
        pipeline.get(name).filter(|job| job.is_object()).ok_or_else(|| Reason::Unavailable(name.into()))?;
    let mut job = Value::Null;
    for parent in texts(&own["extends"]) {
        merge(&mut job, &extend(tree, pipeline, parent, depth + 1)?);
    }
    merge(&mut job, own);
    Ok(job)
}

/// Flattens lists, and follows `!reference`. The parser drops that tag, so any list that is a path into the pipeline counts.
fn dereference(tree: &Tree<'_>, pipeline: &Value, value: &Value, depth: usize) -> Result<Value, Reason> {
    if depth > 3 * DEPTH_MAX || !tree.spend(1) {
        return Err(Reason::Recursive);
    }
    let inner = |value| dereference(tree, pipeline, value, depth + 1);
    match value {
        Value::Array(all) => match all.iter().try_fold(pipeline, |place, key| place.get(key.as_str()?)) {
            Some(target) if all.len() > 1 || !target.is_object() => inner(target),
            _ => Ok(all
                .iter()
                .map(inner)
                .collect::<Result<Vec<_>, _>>()?
                .iter()
                .flat_map(items)
                .cloned()
                .collect()),
        },
        Value::Object(all) => all.iter().map(|(key, value)| Ok((key, inner(value)?))).collect(),
        _ => Ok(value.clone()),
    }
}

fn job(
    tree: &Tree<'_>,
    mut job: Job,
    pipeline: &Value,
    definition: &Value,
    row: &Value,
) -> Result<Job, Reason> {
    job.variables =
        [&pipeline["variables"], &definition["variables"], row].into_iter().flat_map(variables).collect();
    let mut known = job.variables.clone();
    known.insert("CI_PROJECT_DIR".into(), WORKSPACE.into());
    let expand = |text: &str| {
        (0..3).fold(text.to_owned(), |text, _| shell::expand(&text, |name| known.get(name).cloned()))
    };
    for value in job.variables.values_mut() {
        *value = expand(value);
        // What the file does not define comes from GitLab or from the project's settings.
        let missing = shell::references(value).find(|name| *name != "WORKSPACE").map(String::from);
        if let Some(name) = missing {
            *value = ["${{ $", &name, " }}"].concat();
        }
    }
    let (trigger, rule) =
        gitlab_rules::select(definition, &job.variables).ok_or(Reason::NotForPullRequests)?;
    if !definition["environment"].is_null() || !definition["release"].is_null() || job.name == "pages" {
        return Err(Reason::Publishes);
    } else if !definition["secrets"].is_null() {
        return Err(Reason::Secret);
    } else if texts(&definition["tags"]).any(|tag| mentions(tag, matrix::OTHER_PLATFORMS)) {
        return Err(Reason::OtherPlatform);
    } else if !definition["trigger"].is_null() {
        return Err(Reason::Unavailable("a child pipeline".into()));
    }
    let may_fail = definition["allow_failure"] == true || rule["allow_failure"] == true;
    job.trigger = if may_fail { Trigger::Push } else { trigger };
    job.variables.extend(variables(&rule["variables"]));
    if items(&definition["rules"]).iter().filter(|rule| !rule["changes"].is_null()).count() < 2 {
        job.paths = path_filter(rule["changes"].get("paths").unwrap_or_else(|| &rule["changes"]));
    }
    let image = |value: &Value| expand(&text_of(value.get("name").unwrap_or(value)));
    job.use_image(tree, &image(&definition["image"]));
    let services = items(&definition["services"]).iter().filter(|service| !mentions(&image(service), "dind"));
    job.services =
        services.map(|service| Service::of_gitlab(&image(service), service, &job.variables)).collect();
    // All lines of a job run in one shell.
    let script =
        Vec::from_iter(texts(&definition["before_script"]).chain(texts(&definition["script"]))).join("\n");
    let script = shell::expand(&script, |name| row.get(name).map(text_of));
    job.steps.push(Ok(Step { script, ..Step::default() }));
    Ok(job)
}
