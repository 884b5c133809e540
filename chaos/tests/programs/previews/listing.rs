//! Previews are listed and stopped, and an unused one makes room for a task.

use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::ran::run;

use super::{SERVER, farm_with, finish, live_runners, visit, words};
use crate::roles::person;

#[test]
fn previews_are_listed_show_their_logs_and_stop() {
    let farm = farm_with(SERVER);
    finish(&farm, "shop", ".", "echo first >version");
    farm.cli(&words("preview shop --logs")).refused(3, &["not running"]);
    visit(&farm, "shop").read("/version");
    visit(&farm, "shop --base").read("/instance");
    let listed = || farm.cli(&words("preview -o json")).items("PreviewList");
    let shown = Vec::from_iter(
        listed().iter().map(|one| format!("{} {} {}", one["session"], one["base"], one["state"])),
    );
    assert_eq!(shown, [r#""shop" false "ready""#, r#""shop" true "ready""#]);
    for (command, line) in
        [("preview shop --logs", "GET /version"), ("preview shop --logs --base", "GET /instance")]
    {
        eventually_true(line, SOON, || farm.cli(&words(command)).ok().stderr.contains(line));
    }
    let viewer = person(&farm, "guest", "--as viewer");
    run(&mut farm.cli_command_as(&viewer, &words("preview"))).refused(4, &["developer"]);

    farm.cli(&words("preview shop --stop --base")).ok();
    assert_eq!(listed().len(), 1);
    farm.cli(&words("preview shop --stop")).ok();
    eventually_true("both to end", SOON, || live_runners(&farm) == 0);
    assert!(listed().is_empty());
    assert_eq!(visit(&farm, "shop").read("/version"), "first");
}

#[test]
fn only_an_unused_preview_gives_up_its_place_and_only_to_a_runner_that_needs_it() {
    // A preview counts as unused after a quarter of `idle`.
    let farm = farm_with(&format!("{SERVER}, idle: 80s"));
    finish(&farm, "shop", ".", "echo first >version");
    farm.cli(&words("quotas set web max-runners 2")).ok();
    let mut used = visit(&farm, "shop");
    let instance = used.read("/instance");
    visit(&farm, "shop --base").read("/version");
    let listed = || farm.cli(&words("preview -o json")).items("PreviewList");
    let impossible = farm.launch("web", &words("--workspace scratch --label no=such"), &["true"]);
    eventually_true("the base to be unused", SOON, || {
        used.read("/instance");
        listed().iter().any(|preview| preview["unused"] == true)
    });
    std::thread::sleep(std::time::Duration::from_secs(3));
    assert_eq!(listed().len(), 2, "it has made room for {impossible}");

    farm.running("web", &words("--workspace scratch"), &["sleep", "3000"]);
    assert_eq!(Vec::from_iter(listed().iter().map(|preview| preview["base"] == true)), [false]);
    assert_eq!(used.read("/instance"), instance);

    // Now a host's slots are what is missing.
    farm.cli(&words("quotas set web max-runners 20")).ok();
    let slots = farm.cli(&words("hosts -o json")).items("HostList")[0]["slots"].to_string();
    let all_free = (slots.parse::<u32>().unwrap() - 1).to_string();
    farm.running("web", &["--workspace", "scratch", "--slots", &all_free], &["sleep", "3000"]);
    assert!(listed().is_empty());
}
