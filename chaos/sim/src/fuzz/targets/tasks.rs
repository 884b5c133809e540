//! Fuzzes the reader of the file of `stratavore launch -f`.

use stratavore_cli::task_file::{self, ENTRIES_MAX};
use stratavore_settings::file;

use crate::fuzz::{Form, Target, kind_of};

pub(super) const TARGET: Target = Target {
    name: "tasks",
    about: "a file of tasks: every item of a list or map becomes one option, and its JSON has as many tasks",
    #[rustfmt::skip]
    form: Form::Text(&[
        "- ", "task: ", "name: ", "after: ", "attempts: ", "env:", "cpu: ", "  ", "\n", "\r\n", ": ", "&a ", "*a", "<<: ", "null",
        "yes", "007", "3.10", "1e999", ".nan", "\"", "'", "|", "{", "}", "[", "]", "#", "---", "!!binary ", "\u{feff}",
    ]),
    run,
    examples,
};

fn run(input: &[u8]) -> u64 {
    let Ok(text) = file::decode(input) else { return 0 };
    for finding in task_file::lint(&text) {
        assert!(!finding.to_string().contains(char::is_control), "{finding:?}");
    }
    let entries = match task_file::parse(&text) {
        Ok(entries) => entries,
        Err(why) => return kind_of(&why),
    };
    assert!((1..=ENTRIES_MAX).contains(&entries.len()));
    let mut options = 0;
    for (key, value) in entries.iter().flatten() {
        let Ok(values) = task_file::option_values(key, value) else { continue };
        let items = value.as_array().map(Vec::len).or_else(|| value.as_object().map(|pairs| pairs.len()));
        assert_eq!(values.len(), items.unwrap_or(1), "{key}: {value}");
        options += values.len() as u64;
    }
    // JSON and YAML differ in the other characters that a string may have unescaped, and in merge keys.
    let json = serde_json::to_string(&entries).unwrap_or_default();
    if json.bytes().all(|byte| (b' '..=b'~').contains(&byte)) && !json.contains("<<") {
        assert_eq!(task_file::parse(&json).map(|again| again.len()), Ok(entries.len()), "{json}");
    }
    1 + options
}

fn examples() -> Vec<Vec<u8>> {
    [
        "- name: api\n  task: |\n    Add the endpoint.\n  attempts: [claude, codex]\n-\n- task: Use it\n  after: api\n",
        "- &base\n  command: [make, test]\n  env: {CI: yes, LEVEL: 007}\n  cpu: 0.5\n- <<: *base\n  name: again\n",
        r#"[{"task": "fix the tests", "checks": ["make test"], "together": true}]"#,
    ]
    .map(|text| text.as_bytes().to_vec())
    .to_vec()
}
