//! A change breaks a test on a base that already has a failing one. It is both a test and a part of `make demo-forge`.

use serde_json::json;

use super::ForgeFarm;
use super::team::state;

const ISSUE: &str = "Round prices to cents";
const TESTS: &str = "const test = require('node:test');
const { equal } = require('node:assert');
const price = require('./price');
test('refund', () => equal(price(-2), -2));
test('currency', () => equal(price('$2'), 2));
";
const TOLD: &str = "Fails because of your changes";

/// `farm` is one [of a team](ForgeFarm::of_team). Prints each step, and panics if one goes wrong.
pub fn tell(farm: &ForgeFarm) {
    stratavore_needs::require_programs(&["npm"]);
    let files = [
        (".stratavore.yaml", "checks: npm test\n"),
        (".npmrc", "update-notifier=false\n"),
        ("package.json", r#"{"scripts": {"test": "node --test"}}"#),
        ("price.js", "module.exports = (amount) => amount;\n"),
        ("price.test.js", TESTS),
    ];
    farm.repo.commit("writer", "main", "feat: add prices", &files);
    println!("\nThe test `currency` fails on main.");
    farm.stub.teach(TOLD, "run: sed -i 's/Math.abs//' price.js");
    let work = "sed -i 's|=> amount|=> Math.round(Math.abs(amount) * 100) / 100|' price.js; \
                echo \"test('cents', () => equal(price(0.1 + 0.2), 0.3))\" >>price.test.js";
    let statement =
        state(json!({"title": "fix: round prices to cents", "description": "Prices have two decimals."}));
    let (issue, name) = farm.assign(ISSUE, &format!("run: {work} ;; {statement}"));
    println!("writer labels issue #{issue}: {ISSUE}");
    let pull = farm.await_draft(&name);
    let request = farm.request_with(TOLD);
    let named = Vec::from_iter(request.split("\\n").filter(|line| line.starts_with(TOLD)));
    assert!(named.len() == 1 && named[0].ends_with("refund"), "{request}");
    println!("The agent's first try breaks another test, and it is told: {}", named[0]);
    let body = farm.await_evidence(&pull, "pending", "There are no new failures");
    assert!(body.contains("1 already fails on the base") && body.contains("Tests notice it: yes"), "{body}");
    println!("It fixes that, and #{} says:\n", pull.number);
    body.lines()
        .filter_map(|line| line.strip_prefix("- "))
        .for_each(|line| println!("  {}", line.replace(['*', '\\'], "")));
    farm.pass_ci(&name, &pull);
}
