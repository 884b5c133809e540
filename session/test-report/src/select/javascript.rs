//! Selects files for `node --test`, Jest, Vitest and Mocha.

use super::arguments::{Arguments, Syntax, covers, parent};
use super::{Selection, paths};
use crate::plan::{StepSettings, shell};
use crate::text;

const NODE: Syntax = Syntax {
    switches: "--test --test-only --test-force-exit --enable-source-maps --expose-gc --trace-warnings \
        --experimental-strip-types --experimental-transform-types --experimental-test-coverage \
        --experimental-test-module-mocks --experimental-vm-modules",
    valued: "-r --require --import --loader --env-file --conditions --test-concurrency --test-timeout \
        --test-name-pattern --test-skip-pattern --test-reporter --test-reporter-destination",
    dropped: "--test-coverage-lines --test-coverage-branches --test-coverage-functions",
    refused: "--test-shard --watch",
};

const JEST: Syntax = Syntax {
    switches: "-i -b --runInBand --ci --coverage --verbose --silent --bail --forceExit --detectOpenHandles \
        --passWithNoTests --colors --runTestsByPath",
    valued: "-c -t -w --config --env --maxWorkers --testTimeout --testNamePattern --reporters",
    dropped: "-b --bail --coverage --verbose --runTestsByPath",
    refused: "-o --onlyChanged --changedSince --findRelatedTests --shard --testPathPattern \
        --testPathPatterns --watch",
};

const VITEST: Syntax = Syntax {
    switches: "run --run --globals --coverage --passWithNoTests --typecheck",
    valued: "-c -t --config --environment --pool --project --reporter --bail --maxWorkers --testTimeout \
        --exclude --mode",
    dropped: "--bail --coverage --coverage.enabled --reporter",
    refused: "related bench watch --changed --shard -r --root --dir",
};

const MOCHA: Syntax = Syntax {
    switches: "-b -c -p --bail --recursive --exit --check-leaks --colors --parallel --forbid-only \
        --full-trace --inline-diffs --throw-deprecation",
    valued: "-r -R -t -u -g -s -j --require --reporter --timeout --ui --grep --slow --jobs --config \
        --extension --ignore --exclude --file --import --retries",
    dropped: "-b --bail -R --reporter",
    refused: "--spec --opts --watch",
};

fn is_named_as_test(file: &str) -> bool {
    text::base_name(file).split(['.', '-', '_']).any(|word| text::is_in(word, "test spec"))
}

impl Selection<'_> {
    /// Whether the file declares tests, and exports nothing that other tests could use.
    fn has_javascript_tests(&self, file: &str) -> bool {
        if !file
            .rsplit_once('.')
            .is_some_and(|(_, extension)| text::is_in(extension, "js mjs cjs jsx ts mts cts tsx"))
        {
            return false;
        }
        let Some(source) = self.read(file) else { return text::contains_any(file, &[".test.", ".spec."]) };
        let calls = |name| {
            source.match_indices(name).any(|(at, name): (usize, &str)| {
                !source[..at].ends_with(|c: char| c.is_alphanumeric() || c == '.')
                    && source[at + name.len()..].starts_with(['(', '.'])
            })
        };
        (text::contains_any(file, &[".test.", ".spec."])
            || ["test", "it", "describe", "suite"].into_iter().any(calls))
            && !source
                .lines()
                .any(|line| text::starts_with_any(line, &["export ", "exports.", "module.exports"]))
    }

    /// Refuses a wrapper with a coverage threshold, which a part of the tests would miss.
    fn split(&self, syntax: &Syntax) -> Option<Arguments<'_>> {
        if self.step.has_wrapper("nyc c8") {
            let settings =
                self.tree.settings(&self.step.scope.dir, &[".nycrc", ".c8rc", "nyc.config", "package.json"])
                    + &shell::source(&self.step.words);
            if text::contains_any(&settings, &["check-coverage", "checkCoverage", "--100", "\"100\""]) {
                return None;
            }
        }
        syntax.split(self.step.arguments())
    }

    pub(super) fn node(&self) -> Option<String> {
        if !text::is_in(self.step.program(), "node tsx tape") {
            return None;
        }
        let Arguments { options, targets } = self.split(&NODE)?;
        let is_found = |file: &str| {
            let stem = text::base_name(file).rsplit_once('.').map_or(file, |(stem, _)| stem);
            covers("**/test", file) || covers("{test,test-*,*[._-]test}", stem)
        };
        let tests = self.tests(
            |file| self.has_javascript_tests(file),
            |file| {
                targets.is_empty() && is_found(file)
                    || targets.iter().any(|target| {
                        covers(target, file) && (is_found(file) || !covers(target, parent(file)))
                    })
            },
        )?;
        Some(format!("{options} {}", paths(&tests)?))
    }

    /// Jest and Vitest take parts of paths, and still apply their configured patterns to the selected files.
    fn filtered(&self, filters: &[&str]) -> Option<String> {
        paths(&self.tests(
            |file| {
                (is_named_as_test(file) || covers("**/__tests__", file)) && self.has_javascript_tests(file)
            },
            |file| {
                filters.is_empty()
                    || filters
                        .iter()
                        .any(|filter| file.contains(filter.trim_start_matches("./")) || covers(filter, file))
            },
        )?)
    }

    pub(super) fn jest(&self) -> Option<String> {
        let Arguments { options, targets } = self.split(&JEST).filter(|_| self.step.program() == "jest")?;
        Some(format!(
            "{options} --verbose --coverage=false --passWithNoTests --runTestsByPath {}",
            self.filtered(&targets)?
        ))
    }

    pub(super) fn vitest(&self) -> Option<String> {
        let Arguments { options, targets } = self.split(&VITEST)?;
        Some(format!("{options} --reporter=verbose --coverage.enabled=false {}", self.filtered(&targets)?))
    }

    pub(super) fn mocha(&self) -> Option<String> {
        let Arguments { options, mut targets } = self.split(&MOCHA)?;
        let configuration = self.step.configuration(self.tree);
        // Mocha adds the files on its command line to the configured ones.
        if text::contains_any(&configuration, &["spec:", "spec\":", "spec':"]) {
            return None;
        }
        if targets.is_empty() {
            targets.push("test");
        }
        let is_recursive = self.step.has_option("--recursive") || configuration.contains("recursive");
        let is_reached = |file: &str| {
            targets.iter().any(|target| {
                covers(target, file)
                    && (is_recursive || !covers(target, parent(parent(file))) || target.contains("**"))
            })
        };
        let tests = self.tests(|file| self.has_javascript_tests(file), is_reached)?;
        // Mocha loads all files into one process, so one without tests may set up the others.
        let mut dirs: Vec<_> = tests
            .iter()
            .map(|file| parent(file))
            .chain(targets.iter().map(|target| text::before(target, "*").trim_end_matches('/')))
            .collect();
        dirs.dedup();
        let neighbours = dirs.into_iter().flat_map(|dir| {
            let entries = self.step.scope.dir.join(dir).read_dir().into_iter().flatten().flatten();
            entries.map(move |entry| format!("{dir}/{}", entry.file_name().to_string_lossy()))
        });
        let is_setup = |file: &str| {
            covers("**/*.{js,cjs,mjs,ts}", file)
                && is_reached(file)
                && self.read(file).is_some()
                && !self.has_javascript_tests(file)
        };
        if neighbours
            .chain(targets.iter().map(|&target| target.to_owned()))
            .any(|file| is_setup(file.trim_start_matches("./")))
        {
            return None;
        }
        Some(format!("{options} --reporter=spec {}", paths(&tests)?))
    }
}
