//! Translates the variables of the database images into a server's settings, and keeps track of those that it has not used.

use serde_json::Value;
use stratavore_settings::project::{Engine, Server};

use crate::Variables;
use crate::pattern::{is_in, option_values};
use crate::tree::{text_of, variables};

/// Each of these variables has an option of `initdb`.
const LOCALE_CATEGORIES: [&str; 6] =
    ["LC_COLLATE", "LC_CTYPE", "LC_MESSAGES", "LC_MONETARY", "LC_NUMERIC", "LC_TIME"];
const IMAGE_LOCALE: &str = "en_US.utf8 en_US.UTF-8 en_US.UTF8 en_US.utf-8";

/// The variables of a service that have not been used yet.
#[derive(Debug)]
pub(crate) struct Environment(Variables);

/// A value that only Compose would know, and without which the tests cannot log in.
#[derive(Debug)]
pub(crate) struct Unknown;

impl Environment {
    pub(crate) fn of(value: &Value) -> Self {
        let Some(list) = value.as_array() else { return Self(variables(value)) };
        let pair = |item: &Value| {
            let text = text_of(item);
            // Without a value, it comes from Compose's own environment.
            text.split_once('=').map_or_else(
                || (text.clone(), format!("${text}")),
                |(name, value)| (name.into(), value.into()),
            )
        };
        Self(list.iter().map(pair).collect())
    }

    pub(crate) fn unused(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    /// Uses the first of these variables that is set. An empty one counts as none.
    fn take(&mut self, names: &str) -> Result<Option<String>, Unknown> {
        let Some(value) = names.split(' ').find_map(|name| self.0.remove(name)) else { return Ok(None) };
        Ok(Some(interpolate(&value).ok_or(Unknown)?).filter(|value| !value.is_empty()))
    }

    /// Uses a variable only if `translate` accepts its value.
    fn take_with<T>(&mut self, name: &str, translate: impl FnOnce(String) -> Option<T>) -> Option<T> {
        let translated = translate(interpolate(self.0.get(name)?)?)?;
        self.0.remove(name);
        Some(translated)
    }

    /// Uses a variable only if its value fits one of the patterns.
    fn take_if(&mut self, name: &str, patterns: &str) -> Option<String> {
        self.take_with(name, |value| is_in(&value, patterns).then_some(value))
    }

    /// `server` already has its port. Bitnami's images have further names.
    pub(crate) fn apply(&mut self, image: &str, engine: Engine, server: &mut Server) -> Result<(), Unknown> {
        let is_bitnami = image.starts_with("bitnami");
        if is_bitnami {
            self.take_if("ALLOW_EMPTY_PASSWORD", "*");
        }
        match engine {
            Engine::Postgres => {
                if is_bitnami {
                    self.use_official_names();
                }
                self.apply_to_postgres(server)?;
            }
            Engine::Mysql => self.apply_to_mysql(server)?,
            Engine::Redis | Engine::Valkey if is_bitnami => {
                server.password = self.take("REDIS_PASSWORD VALKEY_PASSWORD")?;
            }
            Engine::Redis | Engine::Valkey => {}
        }
        if matches!(engine, Engine::Postgres | Engine::Mysql) {
            let is_zone = |zone: &String| {
                zone.len() < 64
                    && zone.starts_with(char::is_alphabetic)
                    && zone.chars().all(|c| c.is_ascii_alphanumeric() || "/_+-".contains(c))
            };
            let zone = self.take_with("TZ", |zone| Some(zone).filter(is_zone));
            server.time_zone = zone.filter(|zone| !is_in(zone, "UTC Etc/UTC"));
        }
        Ok(())
    }

    fn use_official_names(&mut self) {
        for (own, official) in [
            ("POSTGRESQL_USERNAME", "POSTGRES_USER"),
            ("POSTGRESQL_PASSWORD", "POSTGRES_PASSWORD"),
            ("POSTGRESQL_DATABASE", "POSTGRES_DB"),
        ] {
            if !self.0.contains_key(official)
                && let Some(value) = self.0.remove(own)
            {
                self.0.insert(official.into(), value);
            }
        }
    }

    fn apply_to_postgres(&mut self, server: &mut Server) -> Result<(), Unknown> {
        server.user = self.take("POSTGRES_USER")?.filter(|user| user != "postgres");
        // With a password, the server accepts either of the two.
        let method = self.take_if("POSTGRES_HOST_AUTH_METHOD", "trust md5 scram-sha-256");
        server.password = self.take("POSTGRES_PASSWORD")?.filter(|_| method.as_deref() != Some("trust"));
        server.databases.extend(self.take("POSTGRES_DB")?);
        self.take_if("PGPORT", &server.port(Engine::Postgres).to_string());
        // The image gives it to a shell.
        let arguments = self.take_with("POSTGRES_INITDB_ARGS", |text| {
            shlex::split(&text).filter(|words| !text.contains(['$', '`']) && !names_file(words))
        });
        let arguments = arguments.unwrap_or_default();
        // `--locale` overrides all variables.
        if !arguments.iter().any(|word| is_in(word, "--locale --locale=* --no-locale")) {
            server.init_options = self.locale_options();
        }
        server.init_options.extend(arguments);
        Ok(())
    }

    fn locale_options(&mut self) -> Vec<String> {
        let mut take =
            |name: &str| self.take_with(name, |locale| Some(locale).filter(|locale| !locale.is_empty()));
        let (all, language) = (take("LC_ALL"), take("LANG"));
        let mut options = Vec::new();
        for category in LOCALE_CATEGORIES {
            if let Some(locale) = take(category).filter(|_| all.is_none()) {
                options.push(format!("--{}={locale}", category.to_lowercase().replace('_', "-")));
            }
        }
        if let Some(locale) = all.or(language).filter(|locale| !is_in(locale, IMAGE_LOCALE)) {
            options.insert(0, format!("--locale={locale}"));
        }
        options
    }

    fn apply_to_mysql(&mut self, server: &mut Server) -> Result<(), Unknown> {
        server.user = self.take("MYSQL_USER")?.filter(|user| user != "root");
        server.password = self.take("MYSQL_ROOT_PASSWORD")?;
        if server.user.is_some() {
            server.root_password = std::mem::replace(&mut server.password, self.take("MYSQL_PASSWORD")?);
        }
        server.databases.extend(self.take("MYSQL_DATABASE")?);
        self.take_if("MYSQL_ALLOW_EMPTY_PASSWORD", "*");
        self.take_if("MYSQL_ROOT_HOST", "%");
        self.take_if("MYSQL_TCP_PORT", &server.port(Engine::Mysql).to_string());
        Ok(())
    }
}

/// Alpine's C library sorts by code point in every locale. Only another provider, such as ICU, changes that.
pub(crate) fn sort_like_alpine(server: &mut Server) {
    let options = &server.init_options;
    let has_provider = option_values(options, "--locale-provider").any(|provider| provider != "libc");
    if !has_provider && option_values(options, "--lc-collate").last() != Some("C") {
        server.init_options.push("--lc-collate=C".into());
    }
}

/// Whether an argument has a path of the container. A time zone such as `Europe/Berlin` is none.
pub(crate) fn names_file(words: &[String]) -> bool {
    words.iter().enumerate().any(|(at, word)| {
        let is_zone = |text: &str| is_in(&text.to_lowercase(), "*time*zone*");
        let follows_zone_option = at > 0 && is_zone(&words[at - 1]) && !words[at - 1].contains('=');
        word.contains('/') && !is_zone(word.split('=').next().unwrap_or_default()) && !follows_zone_option
    })
}

/// Takes the default of each `${NAME:-DEFAULT}`. `None` if a variable has no default.
pub(crate) fn interpolate(text: &str) -> Option<String> {
    let mut result = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('$') {
        let (value, after) = match after.strip_prefix('$') {
            Some(after) => ("$", after),
            None => {
                let (expression, after) = after.strip_prefix('{')?.split_once('}')?;
                (expression.split_once('-').filter(|_| !expression.contains(['$', '?']))?.1, after)
            }
        };
        result.extend([before, value]);
        rest = after;
    }
    Some(result + rest)
}
