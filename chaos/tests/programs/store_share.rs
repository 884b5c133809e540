//! Tests that what the sessions of a project share leaves the store when nobody needs it, and not before.

use std::fs;

use prost::Message;
use serde_json::Value;
use stratavore_chaos::api;
use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};
use stratavore_chaos::survival::either;
use stratavore_proto::v1::store_request::Verb;
use stratavore_proto::v1::{StoreKey, StoreRequest, StoreResponse};

const IDLE: [&str; 2] = ["sleep", "100000"];
const MEGABYTE: f64 = 1e6;

fn use_store(
    farm: &SessionFarm,
    file: &str,
    offset: u64,
    verb: Verb,
) -> Result<StoreResponse, tonic::Status> {
    let key = StoreKey { scope: "project.web".into(), epoch: 0, file: file.into() };
    let request = StoreRequest { key: Some(key), offset, total: 1_600_000, following: 0, verb: Some(verb) };
    api::runtime().block_on(async {
        let channel = api::connect(&farm.admin_context()).await.unwrap();
        let path = "/stratavore.v1.SessionService/UseStore";
        Ok(StoreResponse::decode(api::call(channel, path, request.encode_to_vec().into()).await?).unwrap())
    })
}

/// How many objects of project `web` begin with `prefix`.
fn count(farm: &SessionFarm, prefix: &str) -> u64 {
    use_store(farm, prefix, 0, Verb::List(true)).unwrap().length
}

/// Sends the first half of a pack, as an upload does that is killed.
fn send_half_a_pack(farm: &SessionFarm) -> String {
    farm.laptop("head -c 800000 /dev/urandom >../half");
    let (name, half) = (format!("pack.{}.0", "ab".repeat(20)), fs::read(farm.path("half")).unwrap());
    assert_eq!(use_store(farm, &name, 0, Verb::Append(half.into())).unwrap().length, 800_000);
    name
}

fn stored_bytes(farm: &SessionFarm) -> f64 {
    farm.metric(0, "stratavore_store_bytes").unwrap()
}

fn commit_a_megabyte(farm: &SessionFarm, name: &str) {
    farm.laptop(&format!("head -c 1000000 /dev/urandom >{name}; git add {name}; git commit -qm {name}"));
}

/// Runs a session on the laptop's files, stops it and returns its name.
fn launch_and_rest(farm: &SessionFarm) -> String {
    let name = text(&farm.launch("web", &["--from", "."], &IDLE), "name");
    farm.await_session(&name, "running", |session| session["state"] == "running");
    farm.rest(&name);
    name
}

fn prune(farm: &SessionFarm, flags: &[&str]) -> Vec<Value> {
    farm.cli(&[&["cluster", "prune", "-o", "json"], flags].concat()).ok().items("PrunedList")
}

/// Runs a coding agent that adds `line` to its memory, and returns its name and what it remembered at its start.
fn remember(farm: &SessionFarm, line: &str) -> (String, String) {
    let name = farm.asking_script();
    let script =
        format!("mkdir -p ../agent/memory; cd ../agent/memory; touch notes; cat notes; echo {line} >>notes");
    let remembered = farm.beside(&name, &script);
    farm.rest(&name);
    (name, remembered)
}

#[test]
fn prune_frees_what_no_session_needs_and_the_same_files_can_be_sent_again() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.repository();
    commit_a_megabyte(&farm, "needed");
    let kept = launch_and_rest(&farm);
    commit_a_megabyte(&farm, "mistake");
    let mistake = launch_and_rest(&farm);
    assert_eq!(prune(&farm, &[]), [] as [Value; 0]);
    farm.cli(&["sessions", "delete", &mistake, "--yes"]).ok();
    send_half_a_pack(&farm);

    let preview = farm.cli(&["cluster", "prune", "--dry-run"]).ok();
    assert_eq!(preview.stdout.matches("would be freed").count(), 2, "{preview}");
    assert!(stored_bytes(&farm) > 2.8 * MEGABYTE);
    let freed = prune(&farm, &[]);
    assert_eq!(freed.iter().map(|item| text(item, "kind")).collect::<Vec<_>>(), ["repository", "unfinished"]);
    assert!(freed.iter().all(|item| item["freed"] == true), "{freed:?}");
    assert!(stored_bytes(&farm) < 1.1 * MEGABYTE);

    let again = launch_and_rest(&farm);
    farm.cli(&["sessions", "export", &kept, "../kept"]).ok();
    farm.cli(&["sessions", "export", &again, "../again"]).ok();
    farm.laptop("cmp needed ../kept/tree/needed; cmp mistake ../again/tree/mistake");
}

#[test]
fn a_removed_project_leaves_nothing_to_a_new_one_of_its_name() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.repository();
    commit_a_megabyte(&farm, "history");
    let names = [launch_and_rest(&farm), remember(&farm, "old").0];
    farm.cli(&["projects", "remove", "web", "--yes"]).refused(5, &["belongs to the project"]);
    assert_eq!(count(&farm, "memory."), 1);
    farm.cli(&["sessions", "delete", &names[0], &names[1], "--yes"]).ok();
    farm.cli(&["projects", "remove", "web", "--yes"]).ok();
    eventually_true("the share to be freed", TIMEOUT, || count(&farm, "") == 0);
    assert!(stored_bytes(&farm) < 0.1 * MEGABYTE);

    let again = launch_and_rest(&farm);
    assert_eq!(remember(&farm, "new").1, "");
    farm.cli(&["sessions", "export", &again, "../again"]).ok();
    farm.laptop("cmp history ../again/tree/history");
}

#[test]
fn changes_of_memory_are_joined_and_none_is_lost() {
    let farm = SessionFarm::start(Plan::default(), 1);
    remember(&farm, "one");
    remember(&farm, "two");
    assert_eq!(count(&farm, "memory."), 2);
    prune(&farm, &[]);
    assert_eq!(count(&farm, "memory."), 1);
    assert_eq!(remember(&farm, "three").1, "one\ntwo\n");
    assert_eq!(remember(&farm, "four").1, "one\ntwo\nthree\n");
}

/// The long form waits for the leader's sweep, which takes two minutes.
#[test]
fn the_part_of_a_pack_goes_when_the_rest_is_refused_or_never_comes() {
    let farm = SessionFarm::start(Plan::default().configured("sessions: {bytes_max: 2000000}\n"), 0);
    farm.project("web");
    let pack = send_half_a_pack(&farm);
    let half = fs::read(farm.path("half")).unwrap();
    use_store(&farm, "home.other", 0, Verb::Append(half.clone().into())).unwrap();
    let refusal = use_store(&farm, &pack, 800_000, Verb::Append(half.into())).unwrap_err();
    assert_eq!((refusal.code(), count(&farm, "pack.")), (tonic::Code::ResourceExhausted, 0));
    prune(&farm, &[]);
    send_half_a_pack(&farm);
    if either(false, true) {
        eventually_true("the sweep", TIMEOUT, || count(&farm, "pack.") == 0);
    }
}

#[test]
fn a_history_in_parts_is_refused_whole_and_only_by_its_real_size() {
    let farm = SessionFarm::start(Plan::default().configured("sessions: {bytes_max: 24000000}\n"), 0);
    farm.project("web");
    let launch = |content: &str| {
        farm.laptop(&format!(
            "rm -rf .git; git init -q; git config core.compression 0; for n in $(seq 36); do {{ {content}; }} >f$n; done
            git add .; git -c user.name=T -c user.email=t@example.invalid commit -qm all"
        ));
        farm.cli(&["launch", "web", "--from", ".", "--detach", "--", "true"])
    };
    launch("head -c 1000000 /dev/urandom").refused(6, &["sessions.bytes_max"]);
    let packs = use_store(&farm, "pack.", 0, Verb::List(true)).unwrap().streams;
    assert!(packs.iter().all(|pack| pack.length < 16_000_000), "a part was stored: {packs:?}");
    // These are as large until they are packed.
    farm.laptop("head -c 600000 /dev/urandom >../common");
    launch("cat ../common; head -c 400000 /dev/urandom").ok();
}
