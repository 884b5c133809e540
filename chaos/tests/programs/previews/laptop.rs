use std::collections::BTreeSet;
use std::sync::Barrier;
use std::thread;

use serde_json::json;
use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::ran::run;
use stratavore_chaos::sessions::TIMEOUT;

use super::{SERVER, closed, farm_with, finish, live_runners, visit, words};
use crate::roles::person;

#[test]
fn a_preview_has_the_newest_results_files_and_leaves_the_session_alone() {
    let farm = farm_with(SERVER);
    let task = "run: echo first >version; rm README; touch added build.ignored ;; say: Done.";
    let screen = farm.cli(&["run", "--project", "web", "--name", "shop", task]).ok().stdout;
    assert!(screen.contains("preview shop\n") && screen.contains("preview shop --base"), "{screen}");
    let before = closed(&farm, "shop");
    assert_eq!(before["preview"], json!({"url": null, "base_url": null}));
    let requests = farm.stub.requests().len();

    let mut result = visit(&farm, "shop");
    let mut base = visit(&farm, "shop --base");
    assert_eq!(result.read("/version"), "first");
    let listing = result.read("/");
    assert_eq!(["added", "README", "build.ignored"].map(|name| listing.contains(name)), [true, false, false]);
    result.read("/overwrite");
    assert_eq!([result.read("/version"), base.read("/version")], ["overwritten", "base"]);
    let headers = result.read("/headers");
    assert!(!headers.to_lowercase().contains("stratavore"), "{headers}");
    let after = farm.session("shop");
    for field in ["checkpoint", "result", "runner", "state", "tokens", "turns"] {
        assert_eq!(after[field], before[field], "{field}");
    }
    assert_eq!(farm.stub.requests().len(), requests);

    let refused = result.stranger().reload();
    assert!(matches!(refused.status, 401 | 403), "{refused:?}");
    let viewer = person(&farm, "guest", "--as viewer");
    run(&mut farm.cli_command_as(&viewer, &words("preview shop --no-open"))).refused(4, &["developer"]);

    farm.cli(&["run", "-c", "shop", "run: echo second >>version ;; say: Done again."]).ok();
    eventually_true("the new result", SOON, || result.read("/version") == "first\nsecond");
    assert_eq!(base.read("/version"), "base");
}

#[test]
fn an_idle_preview_stops_and_twenty_visitors_start_one_again() {
    let farm = farm_with(&format!("{SERVER}, idle: 15s"));
    finish(&farm, "shop", ".", "echo first >version");
    // Separate proxies leave it to the cluster to start only one.
    let mut visitors = [(); 4].map(|()| visit(&farm, "shop"));
    let earlier = visitors.each_mut().map(|visitor| visitor.read("/instance"));
    visitors[0].read("/overwrite");
    eventually_true("the idle preview to stop", TIMEOUT, || live_runners(&farm) == 0);

    let barrier = &Barrier::new(20);
    let instances: BTreeSet<String> = thread::scope(|scope| {
        let threads = Vec::from_iter(visitors.iter().cycle().take(20).cloned().map(|mut visitor| {
            scope.spawn(move || {
                barrier.wait();
                visitor.read("/instance")
            })
        }));
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    assert_eq!((instances.len(), live_runners(&farm)), (1, 1));
    assert!(earlier.iter().all(|instance| !instances.contains(instance)));
    assert_eq!(visitors[0].read("/version"), "first");
}

#[test]
fn a_section_that_the_task_adds_serves_the_base_too() {
    let farm = farm_with(&format!("{SERVER}, host: shop.test"));
    farm.laptop("mv .stratavore.yaml later.yaml");
    finish(&farm, "without", ".", "true");
    farm.cli(&words("preview without --no-open")).refused(2, &["run --continue without"]);
    finish(&farm, "shop", ".", "mv later.yaml .stratavore.yaml; echo first >version");
    assert_eq!(visit(&farm, "shop --base").read("/version"), "base");
    assert!(visit(&farm, "shop").read("/headers").contains("Host: shop.test:8000"));
}
