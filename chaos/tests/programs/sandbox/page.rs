//! What the web page says about a sandbox's connections. The steps are in `node/ui/test/blocked.mjs`.

use stratavore_chaos::page::drive;

use super::Farm;

#[test]
fn an_allowed_destination_with_a_private_address_is_shown_as_still_blocked() {
    let Some(farm) = Farm::start(1) else { return };
    let seen = farm.web_server(8080);
    let line = "launch web -d --name a --from . --isolation sandbox -- sh -c";
    let script = "while :; do curl -s sneaky.test:8080; sleep 1; done";
    farm.cli(&[&super::words(line)[..], &[script]].concat()).ok();
    farm.await_question("a", "sneaky.test:8080");
    drive(&farm, &farm.endpoints(), "blocked", &["a"]);
    assert_eq!(*seen.lock(), "");
}
