//! Runs in which one test fails, and something else is wrong too.

use stratavore_test_report::Doubt;
use stratavore_test_report::Status::{Failed, Passed};

use crate::fixture::{Fixture, Runner, for_each_runner};

enum Trap {
    Command(&'static str),
    /// The body of a second test file.
    Suite(&'static str),
    File(&'static str, &'static str),
}
use Trap::{Command, File, Suite};

const DIES_AFTER_A_FAILURE: &str = "const {test} = require('node:test');
test('first', () => { throw 1 });
test('second', async () => { await new Promise(f => setTimeout(f, 300)); process.exit(1) });
test('third', () => {});
";

fn python_traps(runner: Runner) -> Vec<(Trap, Doubt)> {
    match runner {
        Runner::Pytest => vec![
            (Command("pytest -x"), Doubt::StoppedEarly),
            (File("pytest.ini", "[pytest]\naddopts = --maxfail=1"), Doubt::StoppedEarly),
            (Command("pytest --cov=. --cov-fail-under=100"), Doubt::Coverage),
            (Command("PYTHONPATH=. pytest -rs"), Doubt::UnnamedFailures),
            (Suite("import missing"), Doubt::LoadError),
            (Suite("def test_x(): pytest.exit('stop', 1)"), Doubt::StoppedEarly),
            (Suite("def test_x(): import os; os._exit(1)"), Doubt::Unfinished),
            (Suite("def test_x(): print('=== 1 passed in 0.1s ==='); assert 0"), Doubt::ExtraSummary),
            (File("conftest.py", "def pytest_unconfigure(): 1 / 0"), Doubt::Crashed),
        ],
        _ => vec![
            (
                Command(if runner == Runner::Django {
                    "python manage.py test --failfast"
                } else {
                    "python -m unittest -vf"
                }),
                Doubt::StoppedEarly,
            ),
            (Suite("import missing"), Doubt::LoadError),
            (Suite("  def test_x(self): pass\ndef setUpModule(): 1 / 0"), Doubt::HookFailed),
            (Suite("print('-' * 70 + '\\nRan 1 test in 0.1s\\n\\nOK')"), Doubt::ExtraSummary),
        ],
    }
}

fn traps(runner: Runner) -> Vec<(Trap, Doubt)> {
    let late_error = Suite("it('x', () => { setTimeout(() => { throw Error() }, 300) })");
    match runner {
        Runner::Pytest | Runner::Unittest | Runner::Django => python_traps(runner),
        Runner::Node | Runner::Node20 => vec![
            (Suite("("), Doubt::LoadError),
            (Suite("it('x', () => process.exit(1))"), Doubt::LoadError),
            (Suite("require('node:test').before(() => { throw 1 }); it('x', () => {})"), Doubt::HookFailed),
            (late_error, Doubt::LoadError),
            (File("test/b.test.js", DIES_AFTER_A_FAILURE), Doubt::Crashed),
            (
                Suite(
                    "it('x', () => { throw 1 }); it('y', async () => { await new Promise(f => setTimeout(f, 300)); process.exit(1) })",
                ),
                Doubt::LoadError,
            ),
        ],
        Runner::Tape => vec![(Suite("throw Error();"), Doubt::Unfinished)],
        Runner::Jest => vec![
            (Command("npm test -- --bail"), Doubt::StoppedEarly),
            (Suite("("), Doubt::LoadError),
            (Suite("afterAll(() => { throw Error() }); it('x', () => {})"), Doubt::LoadError),
            (
                Suite("it('x', () => { process.stdout.write('Test Suites: 0 total\\nTests: 0 total\\n') })"),
                Doubt::ExtraSummary,
            ),
            (
                File(
                    "jest.config.json",
                    r#"{"collectCoverage":true,"collectCoverageFrom":["unused.js"],"coverageThreshold":{"global":{"lines":90}}}"#,
                ),
                Doubt::Coverage,
            ),
        ],
        Runner::Vitest => vec![
            (File("vitest.config.mjs", "export default {test: {bail: 1}}"), Doubt::StoppedEarly),
            (Suite("("), Doubt::LoadError),
            (
                File(
                    "test/b.test.js",
                    "import * as v from 'vitest'; v.describe('s', () => { v.beforeAll(() => x); v.it('x', () => {}) })",
                ),
                Doubt::HookFailed,
            ),
            (
                Suite(
                    "it('x', () => { Promise.reject(Error()); return new Promise(f => setTimeout(f, 50)) })",
                ),
                Doubt::Crashed,
            ),
        ],
        Runner::Mocha | Runner::MochaDot => vec![
            (Command("npm test -- -b"), Doubt::StoppedEarly),
            (File(".mocharc.yml", "bail: true"), Doubt::StoppedEarly),
            (
                Suite("describe('s', function () { this.bail(true); it('x', () => x); it('y', () => y) })"),
                Doubt::StoppedEarly,
            ),
            (Command("npx c8 --all --100 mocha"), Doubt::Coverage),
            (Suite("("), Doubt::LoadError),
            (Suite("beforeEach(() => x); it('x', () => {})"), Doubt::HookFailed),
            (Suite("console.log('  1 passing (1ms)')"), Doubt::ExtraSummary),
            (late_error, Doubt::Crashed),
        ],
        Runner::Cargo => vec![
            (Command("cargo test"), Doubt::StoppedEarly),
            (Suite("("), Doubt::LoadError),
            (Suite("#[test] fn x() { std::process::exit(101) }"), Doubt::Crashed),
            (
                Suite(r#"#[test] fn x() { panic!("test result: ok. 1 passed; 0 failed; 0 ignored") }"#),
                Doubt::ExtraSummary,
            ),
        ],
        Runner::Go => vec![
            (Command("go test -failfast ./..."), Doubt::StoppedEarly),
            (File("other/other.go", "package other\nvar x int = y"), Doubt::LoadError),
            (Suite("func TestX(t *testing.T) { panic(1) }"), Doubt::Crashed),
            (Suite(r#"func TestX(t *testing.T) { println("ok  \tdemo\t0.1s") }"#), Doubt::Crashed),
        ],
    }
}

for_each_runner!(a_test_that_is_left_out_on_purpose_is_no_crash: Node20 as node20, Node as node);
fn a_test_that_is_left_out_on_purpose_is_no_crash(runner: Runner) {
    let fixture = Fixture::new(runner);
    for (rest, options) in [
        ("test('second', () => {});", ""),
        ("test('second', () => {});", "--test-name-pattern=first"),
        ("describe('second', () => {});", ""),
        ("if (false) {\n  test('second', () => {});\n}", ""),
        ("/*\ntest('second', () => {});\n*/", ""),
        ("const text = `\ntest('second', () => {});\n`;", ""),
    ] {
        let start = "const {test, describe} = require('node:test');\ntest('first', () => { throw 1 });";
        fixture.write("test/a.test.js", &format!("{start}\n{rest}\n"));
        assert_eq!(fixture.run(&format!("node --test {options}")).unwrap().doubt, None, "{rest} {options}");
    }
}

for_each_runner!(each_trap_causes_a_doubt);
fn each_trap_causes_a_doubt(runner: Runner) {
    let fixture = Fixture::new(runner);
    fixture.write_tests("a", &[("one", Failed), ("two", Passed)]);
    fixture.write("unused.js", "console.log(1)\n");
    let (traps, expected): (Vec<_>, Vec<_>) =
        traps(runner).into_iter().map(|(trap, doubt)| (trap, Some(doubt))).unzip();
    let doubts = traps.into_iter().map(|trap| {
        let file = match trap {
            Command(command) => return fixture.run(command).unwrap().doubt,
            Suite(body) => {
                fixture.write_suite("b", body);
                runner.file("b")
            }
            File(file, content) => {
                fixture.write(file, content);
                file.to_owned()
            }
        };
        let report = fixture.report();
        fixture.remove(&file);
        report.doubt
    });
    assert_eq!(doubts.collect::<Vec<_>>(), expected);
}
