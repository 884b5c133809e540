use super::Change::{Add, Import, Replace};
use super::*;

fn list_of(models: &str) -> String {
    format!("date: 2027-06-01\nmodels: {{{models}}}")
}

fn after(changes: &[(Change, &str)]) -> Result<(String, PriceList), Rejected> {
    changes.iter().try_fold((String::new(), PriceList::default()), |(text, _), (change, models)| {
        change.apply(Some(text.as_str()).filter(|text| !text.is_empty()), &list_of(models))
    })
}

#[test]
fn an_import_overwrites_own_prices_only_on_request() {
    let own = (Replace, "a: {input: 1, output: 1}, b: {input: 1, output: 1}");
    for (change, expected) in [(Import, 1_000_000), (Change::Overwrite, 2_000_000)] {
        let (_, list) = after(&[own, (change, "a: {input: 2, output: 2}")]).unwrap();
        assert_eq!([list.models["a"].input, list.models["b"].input], [expected, 1_000_000]);
    }
}

const OWN: &str = "own: {input: 1, output: 2}";

#[test]
fn a_list_replaces_the_current_one_and_says_what_is_gone_or_adds_to_it() {
    let (_, replaced) = after(&[(Replace, OWN)]).unwrap();
    assert_eq!(Vec::from_iter(replaced.models.keys()), ["own"]);
    assert!(replaced.notices[0].contains("no longer listed") && replaced.notices[1].contains("\"own\""));
    let (text, added) = after(&[(Add, OWN), (Add, "next: {input: 1, output: 2}")]).unwrap();
    assert!(!text.contains("claude"), "a later release's prices apply: {text}");
    assert!(["own", "next", "claude-opus-5-5"].iter().all(|name| added.models.contains_key(*name)));
    assert_eq!(added.notices.len(), 1);
}

#[test]
fn a_record_keeps_what_is_known_about_its_model() {
    type Changes<'a> = &'a [(Change, &'a str)];
    const SONNET: &str = "claude-sonnet-4-6";
    let two_prices = (Add, "claude-sonnet-4-6: {input: 3, output: 15}");
    let alias = (Add, "team: {same_as: claude-sonnet-4-6}");
    let public =
        (Import, "claude-sonnet-4-6: {input: 2, output: 10, cache_read: 0.1}, new: {input: 1, output: 1}");
    let without_discount = (Add, "claude-sonnet-4-6: {input: 3, output: 15, cache_read: 3}");
    // Cents for input, cache reads and cache writes, and then the context window.
    let cases: [(Changes, &str, [u64; 4]); 12] = [
        (&[two_prices], SONNET, [300, 30, 375, 1_000_000]),
        (&[without_discount, two_prices], SONNET, [300, 30, 375, 1_000_000]),
        (&[(Add, "claude-sonnet-4-6: {input: 0, output: 0}")], SONNET, [0, 0, 0, 1_000_000]),
        (
            &[(Add, "us.anthropic.claude-sonnet-4-6: {input: 6, output: 30}")],
            "us.anthropic.claude-sonnet-4-6",
            [600, 60, 750, 0],
        ),
        (&[(Add, "claude-sonnet-9: {input: 4, output: 20}")], "claude-sonnet-9", [400, 20, 500, 0]),
        (&[alias], "team", [300, 30, 375, 1_000_000]),
        (
            &[alias, (Add, "team: {input: 6, output: 30}"), (Add, "team: {context_window: 9000}")],
            "team",
            [600, 60, 750, 9000],
        ),
        (&[alias, public], "team", [200, 10, 250, 1_000_000]),
        (&[two_prices, public], SONNET, [300, 30, 375, 1_000_000]),
        (&[public, (Add, OWN)], "new", [100, 100, 100, 0]),
        (&[(Replace, OWN), public], "new", [100, 100, 100, 0]),
        (&[(Add, OWN), (Add, "own: {context_window: 65536}")], "own", [100, 100, 100, 65536]),
    ];
    for (changes, model, expected) in cases {
        let (_, list) = after(changes).unwrap();
        let price = list.models[model];
        let [input, read, write] =
            [price.input, price.cache_read, price.cache_write].map(|micro| micro / 10_000);
        let window = list.context_windows.get(model).copied().unwrap_or(0);
        assert_eq!([input, read, write, window], expected, "{changes:?}");
    }
    let (text, _) = after(&[public, alias, two_prices, (Add, "local: {context_window: 9000}")]).unwrap();
    assert_eq!(Vec::from_iter(parse(&text).unwrap().own_windows.into_keys()), ["local", "team"]);
}

#[test]
fn an_import_gives_way_to_a_newer_built_in_list() {
    let old = list_of("gpt-4o: {input: 5, output: 15}").replace("2027", "2025");
    let (_, list) = Import.apply(None, &old).unwrap();
    assert_eq!(list.models["gpt-4o"].input, 2_500_000);
}

#[test]
fn a_wrong_list_is_refused_with_its_cause() {
    for (change, models, cause) in [
        (Add, "a: {input: -1, output: 2}", "not between"),
        (Add, "a: {input: 1}", "needs both"),
        (Add, "a: {}", "needs both"),
        (Add, "a: {context_window: 0}", "context window"),
        (Add, "a: {context_window: lots}", "such as 200000 or 200k"),
        (Add, "a: {context_window: 200.000}", "such as 200000 or 200k"),
        (Add, "a: {input: $3, output: 15}", "line 2: a number such as"),
        (Add, "“a”: {input: 3, output: 15}", "line 2: this line has curly quotes"),
        (Add, "a: {same_as: nothing}", "refers to"),
        (Add, "a: {same_as: gpt-4o}, b: {same_as: a}", "refers to"),
        (Import, "", "no model"),
        (Import, "gpt-4o: {input: 0.0025, output: 0.01}", "other units"),
        (Import, "gpt-4o: {input: 250, output: 1000}", "other units"),
    ] {
        let refusal = after(&[(change, models)]).unwrap_err();
        assert!(refusal.message.contains(cause), "{models}: {refusal:?}");
    }
}

#[test]
fn tokens_are_written_as_in_the_project_file() {
    for written in ["200000", "200k", "'200K'", "0.2M", "200_000"] {
        let long = format!("{{above: {written}, input: 2, output: 2}}");
        let record = format!("a: {{input: 1, output: 1, context_window: {written}, long: {long}}}");
        let (_, list) = after(&[(Add, &record)]).unwrap();
        assert_eq!([list.context_windows["a"], list.surcharges["a"].long_above], [200_000; 2], "{written}");
    }
}
