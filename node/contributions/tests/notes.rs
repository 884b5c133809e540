//! Checks that the JSON which releases have written about pulls is read and written back with every field. Missing fields get
//! defaults, so a renamed one would otherwise be forgotten without an error.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::{Value, json};
use stratavore_contributions::{Memo, Notes};

/// New fields are allowed.
fn assert_kept(then: &Value, now: &Value, place: &str) {
    match (then, now) {
        (Value::Object(then), Value::Object(now)) => {
            for (name, value) in then {
                assert!(now.contains_key(name), "{place}.{name} is lost");
                assert_kept(value, &now[name], &format!("{place}.{name}"));
            }
        }
        (Value::Array(then), Value::Array(now)) if then.len() == now.len() => {
            then.iter().zip(now).for_each(|(then, now)| assert_kept(then, now, &format!("{place}[]")));
        }
        _ => assert_eq!(then, now, "{place}"),
    }
}

/// Puts what the first format says into the terms of the newest one. It leaves out the threads of messages and comments.
fn translate_first_format(notes: &mut Value) {
    fn remove_threads(value: &mut Value) {
        match value {
            Value::Object(fields) => {
                fields.remove("thread");
                fields.values_mut().for_each(remove_threads);
            }
            Value::Array(items) => items.iter_mut().for_each(remove_threads),
            _ => {}
        }
    }
    remove_threads(notes);
    let mut take = |path, name| notes.pointer_mut(path)?.as_object_mut()?.remove(name);
    let is_about_pull = take("", "is_about_pull") == Some(json!(true));
    let [is_red, is_green] = ["is_red", "is_green"].map(|name| take("/head", name) == Some(json!(true)));
    let heard = take("", "heard").and_then(|heard| heard.as_object().cloned()).unwrap_or_default();
    notes["is_about_pull_request"] = json!(is_about_pull);
    for (number, events) in heard {
        let sign = if number == "7" && !is_about_pull { '#' } else { '!' };
        notes["heard"][format!("{sign}{number}")] = events;
    }
    if (is_red || is_green) && notes["head"]["ci"].is_null() {
        notes["head"]["ci"]["outcome"] = json!(if is_red { "Failed" } else { "Passed" });
    }
}

fn assert_notes_kept(json: &str) {
    let newest = Notes::from_json(json, 7).unwrap().to_json();
    assert!(Notes::from_json(&newest.replace("\"version\":2", "\"version\":3"), 7).is_err());
    let mut then: Value = json.parse().unwrap();
    if then["version"].is_null() {
        translate_first_format(&mut then);
    }
    let written = Notes::from_json(&newest, 7).unwrap().to_json();
    assert_kept(&then, &written.parse().unwrap(), "notes");
}

#[test]
fn the_recorded_notes_of_every_state_keep_their_fields() {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../chaos/releases");
    let exports = releases
        .read_dir()
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .flat_map(|release| ["automation", "team"].map(|name| release.join(name).join("export.json")));
    let mut states = BTreeSet::new();
    for file in exports.filter(|file| file.exists()) {
        let export: Value = std::fs::read_to_string(file).unwrap().parse().unwrap();
        for pull in export["tables"]["pulls"].as_array().unwrap() {
            assert_notes_kept(pull["notes"].as_str().unwrap());
            states.insert(pull["status"]["state"].as_str().unwrap().to_owned());
        }
    }
    assert_eq!(Vec::from_iter(states), ["Closed", "Draft", "Merged", "Ready", "Stuck", "Working"]);
}

/// A record lacks what is there only for a moment. No value here is a default but `is_green`, which the records have.
#[test]
fn every_field_and_variant_of_the_third_releases_notes_is_kept() {
    let person = json!({"Person": {"person": "admin", "name": "writer", "thread": 7}});
    let messages = [person, json!("Ci"), json!("Conflict"), json!("Merge")]
        .map(|cause| json!({"id": "comment-1", "cause": cause, "text": "Please.", "is_from_forge": true}));
    let head = json!({
        "commit": "c2", "previous": "c1", "since_ms": 4, "is_green": false, "is_red": true, "conflicts": true,
    });
    let report = json!({
        "session": "web-1", "story": "It is done.", "checks": "They pass.",
        "cost": {"tokens": 5, "micro_usd": 6}, "metered": {"tokens": 7, "micro_usd": 8},
    });
    let outbox = json!({
        "comments": [{"thread": 7, "key": "end", "text": "It has ended."}], "claimed_at_ms": 9, "claimed": "end",
        "status_comment": 10, "status": "d1", "description": "d2",
        "is_marked_ready": true, "has_taken_leave": true, "is_sealed": true,
    });
    let kinds = ["Refusal", "Unfinished", "Head", "PassOn", "Silence"].map(Value::from);
    for kind in kinds.into_iter().chain([json!({"Approval": ["d3"]})]) {
        let notes = json!({
            "is_about_pull": true, "requester": "writer", "profile": "careful",
            "heard": {"7": {"before": 11, "events": [[12, "label-1"]]}},
            "waiting": messages, "answering": messages[0], "rounds": 1, "examined": "yh7nn083y0 2 ended", "requests_served": 2,
            "needs_run": true, "merges_base": true, "attempts": 3, "approved": ["d4"], "head": head,
            "obstacle": {"kind": kind, "reason": "It cannot.", "stage": "yh7nn083y0 2 live", "quote": "Which?"},
            "asked": "d5", "problem": "The forge is away.", "report": report, "outbox": outbox,
        });
        assert_notes_kept(&notes.to_string());
    }
}

#[test]
fn every_field_of_the_third_releases_memos_is_kept() {
    let then = json!({
        "id": "web/1", "session": "00000000-0000-0000-0000-000000000001", "requester": "writer", "issue": 7, "number": 8,
        "is_about_pull": true, "branch": "stratavore/web-1", "base": "main", "pushed": "c1", "has_ended": true,
        "heard": {"before": 11, "events": [[12, "label-1"]]},
    });
    let memo: Memo = serde_json::from_value(then.clone()).unwrap();
    assert_kept(&then, &json!(memo), "memo");
}

#[test]
fn a_number_becomes_the_thread_that_it_has_meant() {
    for (is_about_pull, expected) in [(false, ["!8", "#7"]), (true, ["!7", "!8"])] {
        let then = json!({"is_about_pull": is_about_pull, "heard": {"7": {}, "8": {}}, "outbox": {"comments": [{"thread": 8, "key": "end", "text": ""}]}});
        let now: Value = Notes::from_json(&then.to_string(), 7).unwrap().to_json().parse().unwrap();
        assert!(BTreeSet::from_iter(now["heard"].as_object().unwrap().keys()).into_iter().eq(expected));
        assert_eq!(now["outbox"]["comments"][0]["thread"], "!8");
    }
}
