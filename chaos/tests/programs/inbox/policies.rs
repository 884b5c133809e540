//! Tests of policies that answer questions automatically.

use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::ran::run;
use stratavore_chaos::sessions::SessionFarm;

use super::answer;
use crate::roles::{person, words};

#[test]
fn a_policy_answers_matching_questions_only_while_its_author_has_the_role() {
    let farm = SessionFarm::start(Plan::default(), 1);
    let name = farm.asking_script();
    let context = person(&farm, "author", "--as developer --project web");
    let add = |line: &str, pattern: &str| {
        let line = format!("inbox policy add {line} -o json --tool bash --pattern");
        run(&mut farm.cli_command_as(&context, &[&words(&line)[..], &[pattern]].concat()))
    };
    add("allow", "touch *").refused(4, &["whole cluster"]);
    add("allow --project web", &"x".repeat(600)).refused(2, &["512"]);
    let allow_id = text(&add("allow --project web", "touch *").ok().items("PolicyList")[0], "id");
    add("deny --project web", "touch forbidden*").ok();

    assert_eq!(farm.turn(&name, "touch fine")["last_sentence"], "Done.");
    assert_eq!(farm.turn(&name, "touch forbidden")["last_sentence"], "Refused.");
    let mut turns = 2;
    let mut waits_for_a_person = |command: &str| {
        farm.say(&name, command);
        answer(&farm, &farm.await_question(&name, command), &["deny"]).ok();
        turns += 1;
        farm.await_turn(&name, turns);
    };
    for command in ["touch a; rm fine", "touch $(rm fine)", "touch ../above"] {
        waits_for_a_person(command);
    }
    farm.cli(&words("users set author --as viewer")).ok();
    waits_for_a_person("touch without-the-role");
    let listed = farm.cli(&words("inbox policy list -o json")).ok().items("PolicyList");
    assert!(listed.len() == 2 && listed.iter().all(|policy| policy["active"] == false));
    farm.cli(&words("users set author --as developer")).ok();
    farm.cli(&["inbox", "policy", "remove", &allow_id]).ok();
    waits_for_a_person("touch without-the-rule");
    assert_eq!(farm.beside(&name, "ls"), "fine\n");

    let audit = farm.cli(&words("audit list -o json")).ok().stdout;
    assert!(
        ["add_policy", "remove_policy", &format!("policy:{allow_id}")].iter().all(|it| audit.contains(it)),
        "{audit}"
    );
    farm.cli(&words("audit verify")).ok();
    farm.cli(&words("users remove author")).ok();
    assert!(farm.cli(&words("inbox policy list -o json")).ok().items("PolicyList").is_empty());
}
