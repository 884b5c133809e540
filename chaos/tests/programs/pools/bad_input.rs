//! Tests pools whose provider misbehaves, wrong settings, and who may set them.

use std::fs;

use serde_json::json;
use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan, text};
use stratavore_chaos::ran::run;
use stratavore_chaos::receivers::{Behaviour, Webhook};
use stratavore_chaos::rest::{Rest, api_token};

use super::{assert_no_token_is_shown, await_orders, await_words, calls, set_pool, words};
use crate::roles::person;

fn farm() -> LocalFarm {
    Plan::default().agents(0).start()
}

#[test]
fn a_command_that_fails_or_hangs_is_shown_cleaned_up_after_and_tried_again() {
    let farm = farm();
    farm.project("web");
    set_pool(&farm, "", r#"[ $1 = remove ] || { echo "no quota for $STRATAVORE_TOKEN" >&2; exit 3; }"#);
    let runner = text(&farm.launch("web", &[], &["sleep", "1000"]), "id");
    await_words(&farm, "pools", "the command has exited with code 3; it printed: no quota for (token)");
    await_words(&farm, "status", "pool cloud: its last order was given up");
    await_words(&farm, "explain web-1", "the last order of pool cloud has failed");
    eventually_true("the removal", SOON, || calls(&farm, "remove").first() == calls(&farm, "create").first());
    assert_no_token_is_shown(&farm);

    set_pool(&farm, "--join-timeout 2s", "[ $1 = remove ] || { sleep 777 & echo $! >>sleepers; wait; }");
    await_words(&farm, "pools", "the command has not ended within 2 s, and was killed");
    let sleeper = fs::read_to_string(farm.path("sleepers")).unwrap().lines().next().unwrap().parse().unwrap();
    eventually_true("its child's end", SOON, || !stratavore_chaos::processes::is_alive(sleeper));

    farm.cli(&words("pools set cloud -- /no/such/program")).ok();
    await_words(&farm, "pools orders", "is not removed: the command cannot be run on the leader");
    await_words(&farm, "status", "is not removed");

    set_pool(&farm, "--join-timeout 2m", r#"machine "$@""#);
    farm.await_runner(&runner, "running");
    eventually_true("the alarms' end", SOON, || !farm.cli(&["status"]).stdout.contains("pool cloud"));
}

#[test]
fn a_second_machine_for_one_order_is_refused_and_shown() {
    let farm = farm();
    set_pool(&farm, "--min 1", r#"machine "$@"; machine $1 $2-twin || true"#);
    let order = text(&await_orders(&farm, &["serving"])[0], "id");
    await_words(&farm, "status", &format!("a second machine was made for order {order}"));
    await_words(&farm, "events --no-follow --type pool.failed", "a second machine has tried to join");
    let hosts = farm.cli(&words("hosts -o json")).ok().items("HostList");
    assert_eq!((hosts.len(), &hosts[0]["labels"]), (1, &json!({"pool": "cloud"})));

    farm.cli(&words("pools remove cloud --force"))
        .ok()
        .says(&["remove the machines of these orders yourself", &order]);
    farm.await_host(&format!("cloud-{order}"), "ready");
    assert_eq!(calls(&farm, "remove"), [] as [String; 0]);
}

#[test]
fn a_webhook_gets_signed_orders_and_a_machine_that_comes_too_late_is_removed_again() {
    let (farm, hook) = (farm(), Webhook::start());
    let set =
        farm.cli(&words(&format!("pools set cloud --min 1 --join-timeout 2s --webhook {}", hook.url))).ok();
    let secret = set.stderr.split_whitespace().last().unwrap();
    let (create, remove) = (hook.accepted("machine.create"), hook.accepted("machine.remove"));
    assert!(create.is_signed_with(secret) && remove.is_signed_with(secret));
    let data = &create.json()["data"];
    assert_eq!(
        (&remove.json()["data"]["order"], &data["server"]),
        (&data["order"], &json!(farm.nodes[0].join_server()))
    );
    await_words(&farm, "pools", "no machine has joined within 2 s");
    farm.cli(&words("pools set cloud --min 0")).ok();
    await_orders(&farm, &[]);

    hook.behave(Behaviour::Status(500));
    fs::write(farm.path("token"), text(data, "token")).unwrap();
    farm.try_join("late", &farm.path("late"), &farm.path("token"), &[]).says(&["revoked"]);
    await_words(&farm, "pools orders", "the webhook has failed: the server reports an error (HTTP 500)");
    assert_eq!(await_orders(&farm, &["removing"])[0]["id"], data["order"]);
    hook.behave(Behaviour::Stall);
    await_words(&farm, "pools orders", "the webhook has not answered within 2 s");
    hook.behave(Behaviour::Accept);
    farm.cli(&words("pools set cloud")).ok();
    await_orders(&farm, &[]);
    let shown = ["cluster export", "pools -o json", "audit list -o json"]
        .map(|line| farm.cli(&words(line)).ok().stdout)
        .concat();
    assert!(!shown.contains(secret) && !shown.contains(Webhook::PATH));
}

#[test]
fn wrong_settings_are_refused_and_only_an_admin_with_a_certificate_sets_a_pool() {
    let farm = farm();
    for (line, part) in [
        ("cloud", "either a command or a webhook"),
        ("cloud --min 2 -- true", "above the maximum"),
        ("cloud --slots 0 -- true", "--slots must be"),
        ("cloud --label pool=x -- true", "always the pool's name"),
        ("cloud -- ./scale", "relative path"),
        ("cloud --webhook http://scale.invalid/", "join tokens"),
    ] {
        farm.cli(&words(&format!("pools set {line}"))).refused(2, &[part]);
    }
    farm.cli(&words("pools remove cloud")).refused(3, &["no pool cloud"]);

    farm.cli(&words("pools set cloud --min 1 -- sh -c $0 made-up-key")).ok();
    await_words(&farm, "pools", "made-up-key");
    let operator = person(&farm, "olga", "--as operator");
    let as_operator = |line| run(&mut farm.cli_command_as(&operator, &words(line)));
    as_operator("pools set cloud --max 9").refused(4, &["admin"]);
    for line in ["pools -o json", "pools orders -o json", "events --no-follow", "audit list", "status"] {
        let ran = as_operator(line);
        assert!(ran.stdout.contains("cloud") && !ran.to_string().contains("made-up-key"), "{ran}");
    }
    let rest = Rest::anonymous(&farm).bearing(&api_token(&farm, "--as admin").1);
    let message = rest.post("rpc/SetPool", &json!({"name": "cloud", "max": 9})).refused(403, "not_allowed");
    assert!(message.contains("API token"), "{message}");
    assert_eq!(rest.get("pools").ok()["pools"][0]["max"], 1);
}
