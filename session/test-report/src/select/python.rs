//! Selects files for pytest, unittest and Django.

use std::path::Path;

use super::arguments::{Arguments, Syntax, covers};
use super::{Selection, paths};
use crate::plan::{StepSettings, ini_value, shell};
use crate::text;

const PYTEST: Syntax = Syntax {
    switches: "-q -qq -v -vv -vvv -x -s -l -xvs -sv -vs --quiet --verbose --exitfirst --showlocals \
        --strict --strict-markers --strict-config --doctest-modules --disable-warnings --cov-branch \
        --cov-append --reuse-db",
    valued: "-k -m -p -c -o -n -r -W --tb --maxfail --ignore --ignore-glob --deselect --rootdir --basetemp \
        --durations --color --timeout --cov --cov-report --cov-config --cov-fail-under --junitxml \
        --junit-xml --import-mode --dist --ds",
    dropped: "-x --exitfirst --maxfail",
    refused: "--pyargs --lf --last-failed --sw --stepwise --splits",
};

const UNITTEST: Syntax = Syntax {
    switches: "discover -v -q -b -f -c --verbose --quiet --buffer --failfast --locals",
    valued: "-s -p -t --start-directory --pattern --top-level-directory --durations",
    dropped: "-f --failfast",
    refused: "-k",
};

const DJANGO: Syntax = Syntax {
    switches: "-b --buffer --failfast --noinput --keepdb",
    valued: "-v -p --verbosity --pattern --settings --pythonpath --parallel --tag --exclude-tag",
    dropped: "--failfast",
    refused: "-k -t --top-level-directory",
};

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split([' ', '\n', ',', '"', '\'', '[', ']']).filter(|item| !item.is_empty())
}

fn module(file: &str) -> String {
    file.trim_end_matches(".py").replace('/', ".")
}

impl Selection<'_> {
    fn has_python_tests(&self, file: &str) -> bool {
        file.ends_with(".py") && self.read(file).is_none_or(|source| source.contains("def test"))
    }

    pub(super) fn pytest(&self) -> Option<String> {
        let Arguments { options, mut targets } = PYTEST.split(self.step.arguments())?;
        let configuration = self.step.configuration(self.tree);
        let value = |key| ini_value(&configuration, key);
        let test_paths = value("testpaths").unwrap_or_else(|| ".".to_owned());
        let patterns = value("python_files").unwrap_or_else(|| "test_*.py *_test.py".to_owned());
        let skipped_dirs =
            value("norecursedirs").unwrap_or_else(|| ".* build dist node_modules venv".to_owned());
        if targets.is_empty() {
            targets.extend(items(&test_paths));
        }
        let tests = self.tests(
            |file| {
                items(&patterns).any(|pattern| covers(pattern, text::base_name(file)))
                    && self.has_python_tests(file)
            },
            |file| {
                targets.iter().any(|target| covers(target, file))
                    && !self.step.values("--ignore --ignore-glob").any(|target| covers(target, file))
            },
        )?;
        // pytest runs a file that is named on its command line even if the configuration excludes it.
        let may_be_excluded = |file: &&str| {
            items(&skipped_dirs).any(|dir| covers(&format!("**/{dir}"), file))
                || self
                    .tree
                    .settings(&self.step.scope.dir.join(file), &["conftest.py"])
                    .contains("collect_ignore")
        };
        if tests.iter().any(may_be_excluded)
            || value("addopts").is_some_and(|options| options.contains("--ignore"))
        {
            return None;
        }
        let has_coverage =
            options.contains("--cov") || value("addopts").is_some_and(|options| options.contains("--cov"));
        let threshold = if has_coverage { " --cov-fail-under=0" } else { "" };
        Some(format!("{options} --verbosity=1 --maxfail=0 -rfE{threshold} {}", paths(&tests)?))
    }

    /// Filters with `-k`, because the names of modules depend on how they are discovered.
    pub(super) fn unittest(&self) -> Option<String> {
        let step = self.step;
        let is_django = text::is_in(step.program(), "manage.py django django-admin");
        if !is_django && step.program() != "unittest" {
            return None;
        }
        let Arguments { options, targets } = if is_django {
            DJANGO.split(step.arguments().get(1..)?)
        } else {
            UNITTEST.split(step.arguments())
        }?;
        let (positional, labels) =
            if step.has_option("discover") { (&targets[..], &[][..]) } else { (&[][..], &targets[..]) };
        let setting =
            |names, index: usize| step.values(names).last().or_else(|| positional.get(index).copied());
        let start = setting("-s --start-directory", 0).unwrap_or(".");
        let pattern = setting("-p --pattern", 1).unwrap_or("test*.py");
        let root = setting("-t --top-level-directory", 2).unwrap_or(start).trim_start_matches("./");
        let is_named = |file: &str| labels.iter().any(|label| module(label) == module(file));
        let tests = self.tests(
            |file| covers(pattern, text::base_name(file)) && self.has_python_tests(file),
            |file| {
                covers(start, file)
                    && (labels.is_empty()
                        || is_named(file)
                        || is_django
                            && labels
                                .iter()
                                .any(|label| covers(label, file) || covers(&label.replace('.', "/"), file)))
            },
        )?;
        let mut words =
            vec![if is_django { format!("test {options} -v 2") } else { format!("{options} -v") }];
        for file in tests {
            let relative =
                if root == "." { Path::new(file) } else { Path::new(file).strip_prefix(root).ok()? };
            let mut packages = Path::new(file).ancestors().take(relative.components().count()).skip(1);
            if !is_named(file) && !packages.all(|dir| step.scope.dir.join(dir).join("__init__.py").exists()) {
                return None;
            }
            words.push(shell::quote(&format!("-k{}.*", module(relative.to_str()?)))?);
        }
        for target in &targets {
            words.push(step.arguments().iter().find(|word| word.text == *target)?.raw.clone());
        }
        Some(words.join(" "))
    }
}
