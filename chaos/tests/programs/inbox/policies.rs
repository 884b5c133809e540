//! Tests of policies that answer questions automatically.

use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::ran::run;
use stratavore_chaos::sessions::SessionFarm;

use super::answer;
use crate::roles::{person, words};

#[test]
fn a_policy_allows_matching_questions_only_while_its_author_has_the_role() {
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
    assert!(
        listed.len() == 2 && listed.iter().all(|policy| policy["active"] == (policy["choice"] == "deny"))
    );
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
}

#[test]
fn a_denial_outlasts_its_author_and_is_not_lifted_by_a_lower_role_or_another_spelling() {
    let farm = SessionFarm::start(Plan::default(), 1);
    let name = farm.asking_script();
    let [author, other] = ["author", "other"].map(|name| person(&farm, name, "--as developer --project web"));
    let add = |context: &std::path::Path, choice: &str, pattern: &str| {
        let line = format!("inbox policy add {choice} --project web -o json --tool bash --pattern");
        let added = run(&mut farm.cli_command_as(context, &[&words(&line)[..], &[pattern]].concat()));
        text(&added.ok().items("PolicyList")[0], "id")
    };
    let remove = |id: &str| run(&mut farm.cli_command_as(&other, &["inbox", "policy", "remove", id]));
    let denial = add(&author, "deny", "git push*");
    add(&author, "allow", "ls*");
    add(&other, "allow", "*");
    remove(&add(&author, "deny", "make*")).ok();
    remove(&add(&farm.admin_context(), "deny", "rm *")).refused(4, &["role admin"]);

    farm.cli(&words("users remove author"))
        .ok()
        .says(&["stays in force: deny bash git push*", "is removed: allow bash ls*"]);
    remove(&denial).refused(4, &["role admin"]);
    for command in ["git push", "git -C . push", "env A=1 /usr/bin/git push"] {
        assert_eq!(farm.turn(&name, command)["last_sentence"], "Refused.", "{command}");
    }
    assert_eq!(farm.turn(&name, "echo git push")["last_sentence"], "Done.");
    farm.cli(&["inbox", "policy", "remove", &denial]).ok();
    assert_eq!(farm.cli(&words("inbox policy list -o json")).ok().items("PolicyList").len(), 2);
}
