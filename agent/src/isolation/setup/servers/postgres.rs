//! The [`Commands`] of PostgreSQL.

use stratavore_settings::project::{Engine, Server};

use super::commands::{Attempt, Commands, DATA, SOCKET_DIR, Step, Words, words};

/// In the server's directory.
const PASSWORD_FILE: &str = "password";
const LOGINS_FILE: &str = "pg_hba.conf";
const IMAGE_LOCALE: &str = "en_US.UTF-8";
/// Few hosts have every locale, and the oldest lack the first of these too.
const SUBSTITUTE_LOCALES: [&str; 2] = ["C.UTF-8", "C"];
const POSTGIS_TEMPLATE: &str = "template_postgis";
/// PostGIS 3.7 no longer has it.
const GEOCODER: &str = "DO $$ BEGIN IF EXISTS (SELECT FROM pg_available_extensions WHERE name = 'postgis_tiger_geocoder') THEN \
    CREATE EXTENSION IF NOT EXISTS postgis_tiger_geocoder CASCADE; END IF; END $$";

pub(super) fn commands(server: &Server, dir: &str) -> Commands {
    let user = server.user(Engine::Postgres).unwrap_or_default();
    let port = server.port(Engine::Postgres).to_string();
    // `md5` here accepts a password however it is stored, while `initdb --auth-host=md5` would also store it that way.
    let method = if server.password.is_some() { "md5" } else { "trust" };
    let logins =
        ["all", "replication"].map(|to| format!("local {to} all trust\nhost {to} all all {method}\n"));
    let mut own = words(["--nosync", "--auth-local=trust", "-D", DATA, "-U", user]);
    own.extend(server.password.is_some().then(|| format!("--pwfile={PASSWORD_FILE}")));
    let create = attempts(&with_joined_values(&server.init_options)).into_iter().map(|attempt| Attempt {
        words: [words(["initdb"]), attempt.words, own.clone()].concat(),
        ..attempt
    });
    let logins_setting = format!("hba_file={dir}/{LOGINS_FILE}");
    // The data is thrown away anyway, and a crash must not pass for failed tests.
    let settings = [
        "fsync=off",
        "full_page_writes=off",
        "restart_after_crash=off",
        "listen_addresses=127.0.0.1,::1",
        &logins_setting,
    ];
    let serve = ["postgres", "-D", DATA, "-p", &port, "-k", SOCKET_DIR];
    Commands {
        files: vec![
            (PASSWORD_FILE, server.password.clone().unwrap_or_default()),
            (LOGINS_FILE, logins.concat()),
        ],
        variables: vec![("PGHOST", SOCKET_DIR.into()), ("PGPORT", port.clone()), ("PGUSER", user.into())],
        before_creating: Vec::new(),
        create: create.collect(),
        serve: words(serve.into_iter().chain(settings.into_iter().flat_map(|setting| ["-c", setting]))),
        probe: Some(words(["pg_isready", "-q", "-d", "postgres"])),
        prepare: preparation(server),
    }
}

fn preparation(server: &Server) -> Vec<Step> {
    let psql = |database: &str, sql: &str| {
        let target = format!("dbname='{}'", database.replace('\\', "\\\\").replace('\'', "\\'"));
        words(["psql", "-Xq", "-v", "ON_ERROR_STOP=1", "-d", &target, "-c", sql])
    };
    let databases = server.databases(Engine::Postgres);
    let mut steps = Vec::new();
    for name in databases.iter().filter(|name| !["postgres", "template1"].contains(name)) {
        steps.push(Step::new(format!("create the database {name}"), words(["createdb", "--", name])));
    }
    if server.extensions.iter().any(|name| name == "postgis") {
        let template = Some(POSTGIS_TEMPLATE).filter(|name| !databases.contains(name));
        steps.extend(template.map(|name| {
            let sql = format!("CREATE DATABASE {name} IS_TEMPLATE true");
            Step::new(format!("create the database {name}"), psql("postgres", &sql))
        }));
        // The topology changes the database's search path, which only a new connection sees.
        let first = "CREATE EXTENSION IF NOT EXISTS postgis; CREATE EXTENSION IF NOT EXISTS postgis_topology";
        for database in databases.iter().copied().chain(template) {
            steps.extend(
                [first, GEOCODER].map(|sql| Step::new("load the extension postgis", psql(database, sql))),
            );
        }
    }
    // Only PostGIS's image creates its extensions. A migration that creates any other would fail if that existed.
    for name in server.extensions.iter().filter(|name| *name != "postgis") {
        let sql = format!(
            "BEGIN; CREATE EXTENSION IF NOT EXISTS \"{}\" CASCADE; ROLLBACK",
            name.replace('"', "\"\"")
        );
        for database in &databases {
            steps.push(Step::new(format!("load the extension {name}"), psql(database, &sql)));
        }
    }
    steps
}

fn names_locale(option: &str) -> bool {
    option == "--locale" || option.starts_with("--lc-")
}

/// Writes each option about locales as `--name=value`.
fn with_joined_values(options: &[String]) -> Words {
    let mut joined = Vec::new();
    let mut rest = options.iter();
    while let Some(option) = rest.next() {
        let has_value = names_locale(option) || option == "--locale-provider" || option.starts_with("--icu-");
        if has_value
            && !option.contains('=')
            && let Some(value) = rest.next()
        {
            joined.push(format!("{option}={value}"));
        } else if option == "--no-locale" {
            joined.push("--locale=C".into());
        } else {
            joined.push(option.clone());
        }
    }
    joined
}

/// Whether a locale has no language, and so sorts by code point.
fn is_neutral(locale: &str) -> bool {
    matches!(locale.split('.').next(), Some("C" | "POSIX"))
}

/// The arguments of `initdb` to try, from those that give the image's result to those that work everywhere.
fn attempts(options: &[String]) -> Vec<Attempt> {
    let last =
        |name: &str| options.iter().rev().find_map(|option| option.strip_prefix(name)?.strip_prefix('='));
    let locale_of = |category: &str| last(category).or_else(|| last("--locale")).unwrap_or(IMAGE_LOCALE);
    // The encoding follows the locale, and must not follow a substitute.
    let encoding = (!is_neutral(locale_of("--lc-ctype"))).then(|| "--encoding=UTF8".to_owned());
    let exact = [vec![format!("--locale={IMAGE_LOCALE}")], Vec::from_iter(encoding), options.into()].concat();
    let with_locale = |substitute: &str| {
        Words::from_iter(exact.iter().map(|option| match option.split_once('=') {
            Some((name, locale)) if names_locale(name) && !is_neutral(locale) => {
                format!("{name}={substitute}")
            }
            _ => option.clone(),
        }))
    };
    let provider = last("--locale-provider").filter(|provider| *provider != "libc");
    let sorting = Some(locale_of("--lc-collate")).filter(|locale| provider.is_none() && !is_neutral(locale));
    let mut all = vec![Attempt { words: exact.clone(), notes: Vec::new() }];
    if let Some(locale) = sorting {
        let language = locale.split('.').next().unwrap_or(locale).replace('_', "-");
        let icu = words(["--locale-provider=icu", &format!("--icu-locale={language}")]);
        all.push(Attempt { words: [with_locale(SUBSTITUTE_LOCALES[0]), icu].concat(), notes: Vec::new() });
    }
    let notes = Vec::from_iter(sorting.map(|locale| {
        format!(
            "the host has no locale {locale}, so PostgreSQL sorts text by code point, unlike its Docker image"
        )
    }));
    all.extend(SUBSTITUTE_LOCALES.map(|locale| Attempt { words: with_locale(locale), notes: notes.clone() }));
    // Not every build has ICU.
    if provider == Some("icu") {
        let is_for_icu =
            |option: &&String| option.starts_with("--locale-provider=") || option.starts_with("--icu-");
        let (unused, others): (Vec<_>, Vec<_>) = options.iter().partition(is_for_icu);
        let unused = Vec::from_iter(unused.into_iter().map(String::as_str)).join(" ");
        for mut attempt in attempts(&Vec::from_iter(others.into_iter().cloned())) {
            attempt.notes.insert(
                0,
                format!("this build of PostgreSQL refuses `{unused}`, so it sorts text without ICU"),
            );
            all.push(attempt);
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_locale_is_replaced_and_another_sorting_is_named() {
        // The options, the locales that work, the arguments that are then used, and a part of each note.
        for (options, available, expected, notes) in [
            ("", "en_US icu", "--locale=en_US.UTF-8 --encoding=UTF8", &[][..]),
            (
                "-k",
                "icu",
                "--locale=C.UTF-8 --encoding=UTF8 -k --locale-provider=icu --icu-locale=en-US",
                &[],
            ),
            ("", "", "--locale=C.UTF-8 --encoding=UTF8", &["no locale en_US.UTF-8"]),
            ("--lc-collate C", "en_US icu", "--locale=en_US.UTF-8 --encoding=UTF8 --lc-collate=C", &[]),
            ("--lc-collate=C", "icu", "--locale=C.UTF-8 --encoding=UTF8 --lc-collate=C", &[]),
            ("--no-locale", "icu", "--locale=C.UTF-8 --locale=C", &[]),
            (
                "--lc-collate=de_DE.utf8",
                "en_US icu",
                "--locale=C.UTF-8 --encoding=UTF8 --lc-collate=C.UTF-8 --locale-provider=icu --icu-locale=de-DE",
                &[],
            ),
            (
                "--locale de_DE",
                "en_US",
                "--locale=C.UTF-8 --encoding=UTF8 --locale=C.UTF-8",
                &["no locale de_DE"],
            ),
            (
                "--locale-provider icu --icu-locale sv",
                "icu",
                "--locale=C.UTF-8 --encoding=UTF8 --locale-provider=icu --icu-locale=sv",
                &[],
            ),
            (
                "--locale-provider=icu --icu-locale=sv",
                "",
                "--locale=C.UTF-8 --encoding=UTF8",
                &["refuses `--locale-provider=icu --icu-locale=sv`", "by code point"],
            ),
        ] {
            let works = |attempt: &Attempt| {
                let line = attempt.words.join(" ");
                ["en_US", "de_DE", "icu"].iter().all(|part| !line.contains(part) || available.contains(part))
            };
            let all = attempts(&with_joined_values(&words(options.split_whitespace())));
            let used = all.into_iter().find(works).unwrap();
            assert_eq!(used.words.join(" "), expected, "{options}");
            assert_eq!(used.notes.len(), notes.len(), "{options}: {:?}", used.notes);
            assert!(used.notes.iter().zip(notes).all(|(note, part)| note.contains(part)), "{:?}", used.notes);
        }
    }
}
