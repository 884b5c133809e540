//! Which stored values are hidden, and what becomes of the edits that hold one.

use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::sessions::{CLAUDE, SessionFarm};

use super::words;

#[test]
fn files_conversations_and_checks_hide_the_same_values() {
    let farm = SessionFarm::real_when_long(Plan::default(), 1);
    farm.laptop("mkdir storefront; echo import warehouse >storefront/main.py");
    farm.repository();
    let cases = [
        ("IN_A_PATH", "storefront", false),
        ("IN_A_FILE", "warehouse", false),
        ("GIT_USERNAME", "a-long-user-name", false),
        ("SHORT", "quince", false),
        ("PLAIN", "eu-central-1", false),
        ("PRIVATE", "made-up-password", true),
    ];
    cases.iter().for_each(|(name, value, _)| farm.secret(name, value));
    let listed = farm.cli(&words("secrets set PLAIN=eu-central-1 --plain")).ok().stdout;
    assert!(listed.contains("eu-central-1") && !listed.contains("made-up-password"), "{listed}");
    farm.cli(&words("secrets set ANTHROPIC_API_KEY=made-up --plain")).refused(2, &["always a secret"]);
    farm.cli(&words("secrets set EMPTY= --plain")).refused(2, &["empty"]);

    let script = cases.map(|(name, ..)| format!("echo is-${name} | tee {name}")).join("; ");
    let name = farm.chat(&[]);
    farm.turn(&name, &format!("run: {script}"));
    farm.rest(&name);
    farm.cli(&["resume", &name, "-m", "say: resumed"]).ok();
    let conversation = farm.request_with("say: resumed");
    let files = farm.cli(&["sessions", "diff", &name]).ok().stdout;
    let check = format!("{script}; test ! -e broken");
    drop(farm.launch(
        "web",
        &["--from", ".", "--check", &check, "--isolation=process"],
        &[&CLAUDE[..], &["-p", "run: touch broken"]].concat(),
    ));
    let check_output = farm.request_with("a check has failed");
    for (name, value, is_hidden) in cases {
        let shown =
            [&conversation, &files, &check_output].map(|place| place.contains(&format!("is-{value}")));
        assert_eq!(shown, [!is_hidden; 3], "{name}");
    }
}

#[test]
fn s12_a_withheld_edit_keeps_a_session_on_its_host_until_it_is_stored_or_given_up() {
    let farm = SessionFarm::start(Plan::default(), 2);
    farm.repository();
    farm.secret("DB_NAME", "storefront");
    let name = farm.chat(&[]);
    let here = format!("host-{}", farm.host_of(&name));
    let there = format!("host-{}", 1 - farm.host_of(&name));
    let cli = |line: &str| farm.cli(&words(line));
    let secret = "README (holds a secret)";

    farm.turn(&name, "run: echo $DB_NAME >>README");
    for line in ["sessions", "salvage list"] {
        assert!(
            cli(&format!("{line} -o json")).ok().stdout.contains(&format!("leave out {secret}")),
            "{line}"
        );
    }
    cli(&format!("move {name} --to {there}")).refused(5, &["holds a secret", "--accept-loss"]);
    cli(&format!("hosts drain {here}")).exits(5);
    cli(&format!("hosts uncordon {here}")).ok();
    farm.rest(&name);
    cli(&format!("resume {name} --host {there}")).refused(5, &["holds a secret"]);
    cli(&format!("hosts remove {here}")).refused(5, &["holds a secret"]);

    cli("secrets set DB_NAME=storefront --plain").ok();
    farm.cli(&["resume", &name, "-m", "say: again"]).ok();
    assert!(farm.await_turn(&name, 2)["withheld"].is_null());
    cli(&format!("move {name} --to {there}")).ok();
    assert_eq!(farm.beside(&name, "cat README"), "first\nstorefront\n");

    let tree = text(&farm.turn(&name, "run: truncate -s 51M huge"), "tree");
    cli(&format!("move {name} --to {here}")).refused(5, &["over 50 mb"]);
    cli(&format!("move {name} --to {here} --accept-loss")).ok().says(&["left behind", "huge"]);
    assert!(farm.session(&name)["withheld"].is_null());
    farm.turn(&name, "say: what now");
    assert!(farm.request_with("what now").contains("were not copied to this machine: huge"));
    let items = cli("salvage list -o json").ok().items("SalvageList");
    let place = format!("in {tree} on {there}: huge (over 50 MB)");
    assert!(items.iter().any(|item| item["why"] == "unsaved" && item["last"] == place), "{items:?}");
}
