//! Tests against the real ntfy server, with accounts and its default access, which lets everybody read and write.

use serde_json::Value;
use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::ports::Ports;
use stratavore_chaos::ran::run;
use stratavore_chaos::sessions::SessionFarm;
use stratavore_chaos::spawned::Spawned;
use stratavore_needs as needs;

use super::{await_channel, words};

#[test]
fn a_topic_that_strangers_can_read_gets_no_buttons_and_a_protected_one_answers() {
    let farm = SessionFarm::start(Plan::default(), 1);
    let program = needs::require(needs::program("ntfy"));
    let ntfy = |line: &str| {
        let mut command = farm.command(&program);
        command.args(words(line)).env("NTFY_AUTH_FILE", farm.path("ntfy.db")).env("NTFY_PASSWORD", "made-up");
        command
    };
    let address = format!("127.0.0.1:{}", Ports::free().metrics);
    let _server =
        Spawned::start("ntfy", &mut ntfy(&format!("serve --listen-http {address}")), &farm.path("logs/ntfy"));
    let curl = |more: &[&str]| run(farm.command("curl".as_ref()).arg("-fsS").args(more));
    eventually("ntfy", SOON * 2, || {
        (curl(&[&format!("{address}/v1/health")]).code == Some(0)).then_some(()).ok_or("no answer")
    });
    for line in ["user add owner", "access owner * read-write", "access everyone closed deny"] {
        run(&mut ntfy(line)).ok();
    }
    let created = run(&mut ntfy("token add owner")).ok();
    let token = words(&(created.stdout + &created.stderr))
        .into_iter()
        .find(|word| word.starts_with("tk_"))
        .unwrap()
        .to_owned();

    for topic in ["open", "closed"] {
        let added = farm
            .cli_with_input(
                &words(&format!(
                    "notify add ntfy --name {topic} --url http://{address}/{topic} --ask-key --personal"
                )),
                &token,
            )
            .ok();
        assert_eq!(added.stderr.contains("strangers may guess"), topic == "open", "{added}");
    }
    let session = farm.asking_script();
    let id = farm.ask(&session, "=?utf-8?Q?=22Hi=22?=");
    let question_in = |topic: &str| -> Value {
        eventually("the question", SOON * 2, || {
            let lines =
                curl(&["-u", &format!(":{token}"), &format!("{address}/{topic}/json?poll=1")]).json_lines();
            lines.iter().find(|message| message["priority"] == 4).cloned().ok_or_else(|| format!("{lines:?}"))
        })
    };
    let public = question_in("open").to_string();
    assert!(!public.contains("went-on") && !public.contains("-answers"), "{public}");

    let private = question_in("closed");
    assert!(text(&private, "message").contains("echo =?utf-8?Q?=22Hi=22?= >>went-on"), "{private}");
    let allow = private["actions"]
        .as_array()
        .unwrap()
        .iter()
        .find(|action| text(action, "label").eq_ignore_ascii_case("allow"))
        .unwrap();
    await_channel(&farm, "closed", |channel| channel["state"] == "ok");
    curl(&["-d", &text(allow, "body"), &text(allow, "url")]).ok();
    farm.went_on_once(&session, &id, "=?utf-8?Q?=22Hi=22?=");
}
