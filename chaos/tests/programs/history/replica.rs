//! Runs the manual's SQL for reports on a read-only replica.

use stratavore_chaos::eventually::{SOON, eventually, eventually_true};
use stratavore_chaos::farm::Plan;
use stratavore_chaos::services::Postgres;

#[test]
fn the_manuals_reader_sees_new_events_on_a_replica() {
    let manual = include_str!("../../../../docs/guides/history.md");
    let blocks: Vec<_> =
        manual.split("```sql\n").skip(1).filter_map(|rest| rest.split("```").next()).collect();
    let [grants, report] = blocks[..] else { panic!("{blocks:?}") };
    let postgres = Postgres::start();
    let farm = Plan::default().agents(0).configured(&postgres.configuration()).start();
    eventually_true("the tables to be created", SOON, || {
        postgres.try_sql("SELECT 1 FROM projection_cursor").stdout.trim() == "1"
    });
    postgres.sql(grants);
    let replica = postgres.replica();
    farm.project("web");
    drop(farm.launch("web", &[], &["true"]));
    eventually("the launch to reach the replica", SOON, || {
        let ran = replica.try_sql(&format!("SET ROLE reports; {report}"));
        if ran.stdout.trim() == "web\t1" { Ok(()) } else { Err(ran) }
    });
}
