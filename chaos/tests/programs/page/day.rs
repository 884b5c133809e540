//! A colleague's day with only a browser, against Gitea. The steps are in `node/ui/test/day.mjs`.

use serde_json::json;
use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::forge::{ForgeFarm, preview};
use stratavore_chaos::page::drive;
use stratavore_chaos::rest::device_link;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};
use stratavore_test_forge::TestForge;

const SETTINGS: &str = "checks: {commands: python3 -m unittest, rounds: 0}
preview: {command: python3 -m http.server $PORT, port: 8000}
";
const TEST: &str = "import unittest

class Shop(unittest.TestCase):
    def test_hours(self):
        page = open('index.html').read()
        if 'Open' in page:
            self.assertIn('9 to 5', page)
";
/// Its script would add the element that `inspect` looks for.
const LOGO: &str = r#"<svg xmlns="http://www.w3.org/2000/svg" width="40" height="40" onload="top.document.body.id='injected'">
<circle cx="20" cy="20" r="18" fill="teal"/></svg>
"#;

fn teach(farm: &ForgeFarm) {
    let statement = json!({"title": "Show the opening hours", "description": "The home page now says when the shop is open."});
    for (words, script) in [
        ("Show our opening hours", "say: I will add the hours below the heading, and widen the logo.".into()),
        (
            "I approve your last plan",
            format!(
                "run: sed -i 's/Welcome/Open from 9 to 6/' index.html; sed -i 's/width=.40/width=\"80/' logo.svg; \
                 printf '\\0\\1' >hours.bin; echo '{statement}' >.stratavore-result.json \
                 ;; say: The hours are on the home page. Do not merge it yet, because I have guessed the closing time."
            ),
        ),
        (
            "We close at five",
            "run: sed -i 's/9 to 6/9 to 5/' index.html ;; say: The page now says 9 to 5.".into(),
        ),
        (
            "Continue the task",
            "say: I have read the change again. The page says 9 to 5, and its test passes.".into(),
        ),
    ] {
        farm.stub.teach(words, &script);
    }
}

fn spend_the_day(device: &str) {
    let files = [
        (".stratavore.yaml", SETTINGS),
        (".gitignore", "__pycache__\n"),
        ("index.html", "<h1>Tea shop</h1>\n<p>Welcome</p>\n"),
        ("logo.svg", LOGO),
        ("test_shop.py", TEST),
    ];
    let farm = ForgeFarm::start(SessionFarm::start(preview::plan(), 1), TestForge::gitea(), &files);
    farm.repo.commit("writer", "release-1", "Release", &[("VERSION", "1")]);
    farm.line("quotas set web max-runners 20");
    for number in 0..49 {
        let task = format!("say: Chore {number} needs no change.");
        let launch = ["launch", "web", "--detach", "--isolation", "process", "--workspace", "scratch"];
        farm.cli(&[&launch[..], &["--task", &task, "--", "claude"]].concat()).ok();
    }
    teach(&farm);
    let link = device_link(&farm, &crate::roles::person(&farm, "colleague", "--as developer"));
    let picture = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/preview.png");
    std::thread::scope(|scope| {
        let browser = scope.spawn(|| drive(&farm, &farm.endpoints(), "day", &[device, &link, picture]));
        eventually_true("the approval", TIMEOUT, || {
            browser.is_finished() || farm.has_model_read("I approve your last plan")
        });
        farm.repo.commit("writer", "main", "Add a menu", &[("menu.html", "Assam")]);
    });

    let pull = farm.repo.pull(farm.pulls()[0]["number"].as_u64().unwrap());
    assert!(pull.title.starts_with(&format!("Hours from a {device}")), "{}", pull.title);
    assert!(farm.repo.file(&pull.branch, "index.html").unwrap().contains("9 to 5"));
    assert_eq!(farm.repo.file(&pull.branch, "menu.html").unwrap(), "Assam");
    let requests = farm.stub.requests();
    let model_for =
        |words: &str| requests.iter().find(|request| request.body.contains(words)).unwrap().model();
    assert_eq!(model_for("Show our opening hours").unwrap(), "claude-sonnet-5");
    assert_eq!(model_for("Continue the task").unwrap(), "claude-opus-5");
}

#[test]
fn on_a_laptop() {
    spend_the_day("laptop");
}

#[test]
fn on_a_phone() {
    spend_the_day("phone");
}
