//! Tests the current programs against the recorded interface of the newest release, and the stored data of every release.

mod automation;
mod changes;
pub(crate) mod migration;
mod promises;
mod sessions;
mod stored;
mod team;
mod unattended;

/// Declares two tests for each function that takes a record: `newest::NAME` opens the last of `records`, and `earlier::NAME` opens
/// the others. The gate runs only the former, so that it does not grow with each release.
macro_rules! record_tests {
    ($records:ident: $($name:ident),+ $(,)?) => {
        mod newest {
            $(#[test]
            fn $name() {
                super::$name(stratavore_chaos::release::$records().last().unwrap());
            })+
        }

        mod earlier {
            $(#[test]
            fn $name() {
                for record in stratavore_chaos::release::$records().iter().rev().skip(1) {
                    eprintln!("opening {}", record.display());
                    super::$name(record);
                }
            })+
        }
    };
}
use record_tests;
