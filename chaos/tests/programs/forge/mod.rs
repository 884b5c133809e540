//! The way from an issue to a merged pull request, against a real Gitea and fakes of GitHub and GitLab.

/// Runs each of these functions against each forge.
macro_rules! on_each_forge {
    ($($test:ident),*) => {$(
        mod $test {
            #[test]
            fn on_gitea() {
                super::$test(stratavore_test_forge::Kind::Gitea);
            }

            #[test]
            fn on_github() {
                super::$test(stratavore_test_forge::Kind::GitHub);
            }

            #[test]
            fn on_gitlab() {
                super::$test(stratavore_test_forge::Kind::GitLab);
            }
        }
    )*};
}

mod bad_input;
mod branches;
mod changes;
mod check_runs;
mod contents;
mod corrections;
mod evidence;
mod failures;
mod gitlab;
mod habits;
mod left_out;
mod merged;
mod once;
mod outcomes;
mod own_clone;
mod plans;
mod publishing;
mod pushes;
mod reactions;
mod requests;
mod restacks;
mod rounds;
mod sequences;
mod stack_sequences;
mod stacks;
mod strangers;
mod targets;
mod together;
mod upkeep;
mod week;

use stratavore_chaos::farm::Plan;
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::forge::story::tell as one_conversation_goes_from_the_issue_to_the_merge;
use stratavore_chaos::sessions::SessionFarm;
use stratavore_test_forge::{Kind, TestForge};

const FILES: [(&str, &str); 1] = [("README", "first\n")];

on_each_forge!(one_conversation_goes_from_the_issue_to_the_merge);

fn farm(kind: Kind) -> ForgeFarm {
    ForgeFarm::start(SessionFarm::start(Plan::default(), 1), TestForge::start(kind), &FILES)
}

/// A writer mentions the bot, to which the model answers by `script`.
fn mention(farm: &ForgeFarm, thread: u64, words: &str, script: &str) -> u64 {
    farm.stub.teach(words, script);
    farm.repo.comment("writer", thread, &format!("@bot {words}"))
}
