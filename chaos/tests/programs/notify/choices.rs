//! Tests which notifications go to whom, and when.

use jiff::{SignedDuration, Timestamp};
use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan, text};
use stratavore_chaos::ran::run;
use stratavore_chaos::receivers::{Behaviour, Webhook};
use stratavore_chaos::rest::{Rest, api_token};

use super::{await_channel, column, fails, trusting_loopback, webhook, words};
use crate::roles::person;

const SESSION: [&str; 2] = ["--workspace", "scratch"];

#[test]
fn by_default_people_are_notified_when_their_own_sessions_end_fail_or_move() {
    let farm = Plan::default().agents(2).start();
    farm.project("web");
    let colleague = person(&farm, "colleague", "--as developer");
    let (plain, everybody) =
        (webhook(&farm, "plain", ""), webhook(&farm, "everybody", "--everybody --events ends"));
    let (names, nothing) =
        (webhook(&farm, "names", "--text names"), webhook(&farm, "nothing", "--text none"));
    let important = webhook(&farm, "important", "--min-priority high");
    let finish = |name: &str, flags: &[&str], command: &str| {
        let runner = farm.launch("web", &[&["--name", name], flags].concat(), &[command]);
        farm.await_runner(&text(&runner, "id"), "terminated");
    };

    finish("no-session", &[], "true");
    run(&mut farm
        .cli_command_as(&colleague, &words("launch web --detach --name theirs --workspace scratch -- true")))
    .ok();
    everybody.accepted("theirs in web has ended");
    finish("good", &SESSION, "true");
    finish("bad", &SESSION, "false");
    let moving = farm.running("web", &words("--name traveller --workspace scratch"), &["cat"]);
    let other = if farm.runner(&moving)["host"] == "host-0" { "host-1" } else { "host-0" };
    farm.cli(&["move", "traveller", "--to", other]).ok();
    farm.await_runner_that(&moving, "on the other host", |runner| {
        runner["host"] == other && runner["state"] == "running"
    });
    farm.cli(&words("kill traveller")).ok();

    let expected = ["runner.stopped", "runner.stopped", "runner.restarted", "runner.stopped"];
    for receiver in [&plain, &names, &nothing] {
        eventually_true("four events", SOON * 2, || receiver.events().len() >= 4);
        assert_eq!(column(&receiver.events(), "type"), expected, "{:#?}", receiver.events());
    }
    assert_eq!(column(&plain.events(), "name"), ["good", "bad", "traveller", "traveller"]);
    assert_eq!(column(&names.events(), "name"), column(&plain.events(), "name"));
    assert!(plain.events()[1]["reason"] == "exit code 1" && names.events()[1]["reason"].is_null());
    for request in nothing.requests() {
        assert!(
            !["web", "good", "traveller", "host-", &moving].iter().any(|name| request.body.contains(name)),
            "{request:?}"
        );
    }
    important.accepted("bad in web has failed");
    assert_eq!(important.events().len(), 1);
}

#[test]
fn quiet_hours_in_the_persons_zone_hold_messages_until_something_important_comes() {
    let farm = LocalFarm::start();
    // The current time is within these quiet hours in Tokyo, but not in UTC.
    let in_tokyo = |hours: i64| {
        (Timestamp::now() + SignedDuration::from_hours(9 + hours)).to_string()[11..16].to_owned()
    };
    let options = format!("--events project.created,failures --quiet-hours {}-{}", in_tokyo(-1), in_tokyo(1));
    let asleep = webhook(&farm, "asleep", &format!("{options} --time-zone Asia/Tokyo --wake-priority high"));
    let awake = webhook(&farm, "awake", &format!("{options} --time-zone UTC"));
    let morning = webhook(&farm, "morning", &format!("{options} --time-zone Asia/Tokyo"));
    farm.project("web");
    awake.accepted("project web");
    await_channel(&farm, "asleep", |channel| channel["state"] == "quiet");
    eventually_true("both quiet channels to hold back the event", SOON, || {
        farm.metric(0, "stratavore_notification_waiting_events") == Ok(2.0)
    });
    assert!(asleep.requests().is_empty());

    drop(farm.launch("web", &SESSION, &["false"]));
    assert_eq!(asleep.accepted("has failed").json()["data"]["priority"], "high");
    assert_eq!(column(&asleep.events(), "type"), ["project.created", "runner.stopped"]);
    assert!(morning.requests().is_empty());
    let line = format!(
        "notify add webhook --replace --name morning --url {} --events project.created,failures",
        morning.url
    );
    farm.cli(&words(&line)).ok();
    morning.accepted("has failed");
    assert_eq!(morning.events(), asleep.events());
}

#[test]
fn a_channel_gets_only_what_its_person_may_see_at_the_moment_of_sending() {
    let farm = trusting_loopback().agents(0).start();
    ["web", "api", "other"].iter().for_each(|name| farm.project(name));
    let context = person(&farm, "guest", "--as developer --project web --project api");
    let as_guest = |line: &str| run(&mut farm.cli_command_as(&context, &words(line)));
    let quota = |project: &str| drop(farm.cli(&["quotas", "set", project, "max-runners", "7"]).ok());
    let (receiver, _own) = (Webhook::start(), webhook(&farm, "own", ""));
    as_guest(&format!("notify add webhook --url {} --events quota.set,user.* --everybody", receiver.url))
        .ok();
    assert_eq!(column(&as_guest("notify list -o json").ok().items("ChannelList"), "name"), ["webhook"]);
    let program = Rest::anonymous(&farm).bearing(&api_token(&farm, "--as admin").1);
    let request_body = serde_json::json!({"service": "slack", "url": receiver.url});
    program.post("rpc/AddChannel", &request_body).refused(403, "not_allowed");
    as_guest("notify list --all").refused(4, &["admin"]);
    as_guest("notify test own").refused(3, &["no channel"]);
    let owner = text(&await_channel(&farm, "own", |_| true), "owner");
    as_guest(&format!("notify remove own --owner {owner}")).refused(4, &["admin"]);

    receiver.behave(Behaviour::Status(503));
    ["other", "api", "web"].into_iter().for_each(quota);
    await_channel(&farm, "webhook", |channel| fails(channel, "failure", "HTTP 503"));
    farm.cli(&words("users set guest --as viewer --project web")).ok();
    let attempts = receiver.requests().len();
    eventually_true("an attempt with the new role", SOON * 2, || receiver.requests().len() > attempts);
    receiver.behave(Behaviour::Accept);
    receiver.accepted("quota.set: project web");
    let events = receiver.events();
    assert!(events.iter().all(|event| event["project"] == "web" && event["reason"].is_null()), "{events:?}");
    assert!(receiver.requests().iter().all(|request| !request.body.contains("other")));

    farm.cli(&words("users set guest --as none")).ok();
    await_channel(&farm, "webhook", |channel| channel["state"] == "suspended");
    farm.cli(&words("users remove guest")).ok();
    assert_eq!(
        column(&farm.cli(&words("notify list --all -o json")).ok().items("ChannelList"), "name"),
        ["own"]
    );
}

#[test]
fn a_channel_reaches_loopback_only_while_its_owner_operates_the_cluster() {
    let farm = Plan::default().agents(0).start();
    farm.project("web");
    let context = person(&farm, "guest", "--as operator --project web");
    let as_guest = |line: &str| run(&mut farm.cli_command_as(&context, &words(line)));
    let receiver = Webhook::start();
    let add = format!("notify add webhook --url {}", receiver.url);
    as_guest(&add).refused(2, &["loopback or private", "daemon.trusted_servers"]);

    farm.cli(&words("users set guest --as operator")).ok();
    as_guest(&add).ok();
    as_guest("notify test webhook").ok();
    farm.cli(&words("users set guest --as developer")).ok();
    as_guest("notify test webhook").refused(1, &["loopback or private"]);
    assert_eq!(receiver.requests().len(), 1);
    await_channel(&farm, "webhook", |channel| fails(channel, "failure", "loopback or private"));
    let status = as_guest("status -o json").stdout;
    assert!(status.contains("channel webhook of guest cannot deliver"), "{status}");
}

#[test]
fn a_wait_is_announced_with_its_reason() {
    let farm = Plan::default().slots(1).start();
    farm.cli(&words("new web --max-runners 3")).ok();
    let receiver = webhook(&farm, "waits", "--events runner.queued");
    farm.running("web", &words("--name first --workspace scratch"), &["sh", "-c", "read line"]);
    for (name, flags, title) in [
        ("next", "--after first", "waits for its predecessors"),
        ("crowded", "--workspace scratch", "waits for room on a host"),
        ("picky", "--workspace scratch --label gpu=yes", "waits for a suitable host"),
        ("surplus", "--workspace scratch", "waits for a place in a quota"),
    ] {
        drop(farm.launch("web", &words(&format!("--name {name} {flags}")), &["true"]));
        receiver.accepted(&format!("{name} in web {title}"));
    }
    farm.cli(&["send", "first", "go\n"]).ok();
    receiver.accepted("next in web is queued to start");
}
