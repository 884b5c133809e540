//! Reads the registries and certificate authorities from the user's own settings for npm, pip, uv and cargo.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use data_encoding::BASE64;
use percent_encoding::percent_decode_str;
use stratavore_settings::ca_bundle;
use stratavore_settings::project::{Registry, RegistryKind};
use toml_edit::{DocumentMut, Item};
use url::Url;

const PUBLIC_HOSTS: [&str; 5] =
    ["registry.npmjs.org", "registry.yarnpkg.com", "pypi.org", "pypi.python.org", "index.crates.io"];

/// The user's environment and files.
pub(super) struct User<'a> {
    pub(super) home: &'a Path,
    pub(super) variable: &'a dyn Fn(&str) -> Option<String>,
    pub(super) read: &'a dyn Fn(&Path) -> Option<String>,
}

/// It has no `Debug`, because of the token.
pub(super) struct Mirror {
    pub(super) registry: Registry,
    pub(super) token: Option<String>,
    /// The file or variable that names it.
    pub(super) source: String,
}

#[derive(Default)]
pub(super) struct Found {
    pub(super) mirrors: Vec<Mirror>,
    /// PEM certificates, each with the file that has it.
    pub(super) certificates: BTreeMap<String, String>,
    pub(super) notes: Vec<String>,
}

/// A value, and the file or variable that has it.
type Setting = (String, String);

/// Reads an INI file without regard to its sections. A line with only a URL continues the value before it.
fn ini(text: &str) -> Vec<(String, String)> {
    let mut all: Vec<(String, String)> = Vec::new();
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';', '['])) {
        let is_url = line.starts_with("http://") || line.starts_with("https://");
        match line.split_once('=').or_else(|| line.split_once(": ")).filter(|_| !is_url) {
            Some((key, value)) => {
                all.push((key.trim().into(), value.trim().trim_matches(['"', '\'']).into()))
            }
            None => all
                .last_mut()
                .into_iter()
                .filter(|_| is_url)
                .for_each(|(_, value)| *value += &format!(" {line}")),
        }
    }
    all
}

fn text_at<'a>(item: &'a Item, keys: &[&str]) -> Option<&'a str> {
    keys.iter().try_fold(item, |item, key| item.get(key))?.as_str()
}

impl User<'_> {
    fn shown(&self, path: &Path) -> String {
        path.strip_prefix(self.home)
            .map_or_else(|_| path.display().to_string(), |rest| format!("~/{}", rest.display()))
    }

    fn setting(&self, names: &[&str]) -> Option<Setting> {
        names.iter().find_map(|name| Some(((self.variable)(name)?, (*name).into())))
    }

    fn path(&self, names: &[&str], default: &str) -> PathBuf {
        self.setting(names).map_or_else(|| self.home.join(default), |(path, _)| path.into())
    }

    fn ini(&self, path: &Path) -> Vec<(String, Setting)> {
        let entries = ini(&(self.read)(path).unwrap_or_default());
        entries.into_iter().map(|(key, value)| (key, (value, self.shown(path)))).collect()
    }

    /// Replaces `${NAME}`, as npm does.
    fn expand(&self, value: &str) -> Option<String> {
        let Some((before, rest)) = value.split_once("${") else { return Some(value.into()) };
        let (name, after) = rest.split_once('}')?;
        Some(format!("{before}{}{}", (self.variable)(name.trim_end_matches('?'))?, self.expand(after)?))
    }
}

impl Found {
    fn add(
        &mut self,
        kind: RegistryKind,
        scope: Option<&str>,
        (url, source): Setting,
        login: (Option<String>, Option<String>),
    ) {
        let (user, mut token) = login;
        let mut registry = Registry { kind, url, scope: scope.map(String::from), secret: None, user };
        if let Ok(mut url) = Url::parse(&registry.url)
            && (!url.username().is_empty() || url.password().is_some())
        {
            let decoded = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
            let secret = decoded(url.password().unwrap_or_else(|| url.username()));
            registry.user = url.password().map(|_| decoded(url.username()));
            token = Some(if kind == RegistryKind::Npm && registry.user.is_some() {
                BASE64.encode(secret.as_bytes())
            } else {
                secret
            });
            url.set_username("").and_then(|()| url.set_password(None)).ok();
            registry.url = url.into();
        }
        let is_public = registry
            .address()
            .is_some_and(|url| PUBLIC_HOSTS.iter().any(|host| url.host_str() == Some(host)));
        let is_known = self.mirrors.iter().map(|mirror| &mirror.registry).any(|known| {
            (known.kind, &known.scope) == (kind, &registry.scope)
                && (kind != RegistryKind::PypiExtra || known.url == registry.url)
        });
        let is_local = registry.address().is_some_and(|url| {
            let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
            host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback())
        });
        match registry.validate() {
            _ if is_known || (is_public && registry.scope.is_none()) => {}
            Ok(()) if is_local => self.notes.push(format!("the registry {} in {source} is not used, because that address means the sandbox itself; give it a host name, and add its address to `agent.egress_private`", registry.url)),
Ok(()) => self.mirrors.push(Mirror { registry, token, source }),
            Err(why) => self.notes.push(format!("a registry in {source} is not used: {why}")),
        }
    }

    fn trust(&mut self, user: &User<'_>, variables: &[&str], configured: Option<String>) {
        for name in variables.iter().filter_map(|name| (user.variable)(name)).chain(configured) {
            let path = user.home.join(name.trim_start_matches("~/"));
            let certificates = ca_bundle::certificates(&(user.read)(&path).unwrap_or_default());
            self.certificates.extend(certificates.into_iter().map(|pem| (pem, user.shown(&path))));
        }
    }

    fn toml(&mut self, user: &User<'_>, path: &Path) -> Item {
        let parsed = (user.read)(path).unwrap_or_default().parse::<DocumentMut>();
        // The parser's error would quote the line, which can have a token.
        self.notes.extend(
            parsed
                .is_err()
                .then(|| format!("{} is not valid TOML, so its registries are not used", user.shown(path))),
        );
        parsed.unwrap_or_default().into_item()
    }

    /// `project` is the repository's `.npmrc`. It can name registries, but cannot read the user's variables.
    pub(super) fn read_npm(&mut self, user: &User<'_>, project: &str) {
        const PROJECT: &str = ".npmrc";
        let own = user.ini(&user.path(&["NPM_CONFIG_USERCONFIG", "npm_config_userconfig"], ".npmrc"));
        let mut settings = BTreeMap::from_iter(
            own.into_iter().filter_map(|(key, (value, source))| Some((key, (user.expand(&value)?, source)))),
        );
        let is_registry =
            |key: &str| key == "registry" || (key.starts_with('@') && key.ends_with(":registry"));
        settings.extend(
            ini(project)
                .into_iter()
                .filter(|(key, _)| is_registry(key))
                .map(|(key, url)| (key, (url, PROJECT.into()))),
        );
        settings.extend(
            user.setting(&["NPM_CONFIG_REGISTRY", "npm_config_registry"])
                .map(|setting| ("registry".into(), setting)),
        );
        for (key, setting) in settings.iter().filter(|(key, _)| is_registry(key)) {
            let place = format!("{}/", setting.0.split_once(':').map_or("", |(_, rest)| rest));
            // A login is for a URL and all below it, and the longest match counts.
            let login = |field: &str| {
                let mut prefixes = place.rmatch_indices('/').map(|(at, _)| &place[..at]);
                let found = prefixes.find_map(|prefix| {
                    ["/", ""].iter().find_map(|end| settings.get(&format!("{prefix}{end}:{field}")))
                });
                found.map(|(value, _)| value.clone())
            };
            let basic =
                login("_auth").and_then(|text| String::from_utf8(BASE64.decode(text.as_bytes()).ok()?).ok());
            let login = match (login("_authToken"), basic.as_ref().and_then(|text| text.split_once(':'))) {
                (Some(token), _) => (None, Some(token)),
                (None, Some((name, password))) => {
                    (Some(name.into()), Some(BASE64.encode(password.as_bytes())))
                }
                (None, None) => (login("username"), login("_password")),
            };
            if setting.1 != PROJECT || login.1.is_some() {
                self.add(RegistryKind::Npm, key.strip_suffix(":registry"), setting.clone(), login);
            }
        }
        self.trust(
            user,
            &["NODE_EXTRA_CA_CERTS", "NPM_CONFIG_CAFILE"],
            settings.remove("cafile").map(|(path, _)| path),
        );
    }

    pub(super) fn read_python(&mut self, user: &User<'_>) {
        let config = user.path(&["XDG_CONFIG_HOME"], ".config");
        let files = [
            user.home.join(".pip/pip.conf"),
            config.join("pip/pip.conf"),
            user.path(&["PIP_CONFIG_FILE"], "Library/Application Support/pip/pip.conf"),
        ];
        let entries = files.iter().flat_map(|path| user.ini(path));
        let mut pip = BTreeMap::from_iter(
            entries.map(|(key, setting)| (key.to_lowercase().replace('_', "-"), setting)),
        );
        let uv_file = config.join("uv/uv.toml");
        let uv = self.toml(user, &uv_file);
        let of_uv = |url: &str| (url.to_owned(), user.shown(&uv_file));
        let mut indexes = vec![
            (RegistryKind::Pypi, user.setting(&["PIP_INDEX_URL", "UV_DEFAULT_INDEX", "UV_INDEX_URL"])),
            (RegistryKind::Pypi, pip.remove("index-url")),
            (
                RegistryKind::Pypi,
                text_at(&uv, &["index-url"]).or_else(|| text_at(&uv, &["pip", "index-url"])).map(of_uv),
            ),
            (
                RegistryKind::PypiExtra,
                user.setting(&["PIP_EXTRA_INDEX_URL", "UV_INDEX", "UV_EXTRA_INDEX_URL"]),
            ),
            (RegistryKind::PypiExtra, pip.remove("extra-index-url")),
        ];
        for key in ["index", "extra-index-url"] {
            for index in (0_usize..).map_while(|at| uv.get(key)?.get(at)) {
                let is = |flag: &str| index.get(flag).and_then(Item::as_bool) == Some(true);
                let kind = if is("default") { RegistryKind::Pypi } else { RegistryKind::PypiExtra };
                indexes.push((
                    kind,
                    index
                        .as_str()
                        .or_else(|| text_at(index, &["url"]))
                        .filter(|_| !is("explicit"))
                        .map(of_uv),
                ));
            }
        }
        for (kind, (urls, source)) in indexes.into_iter().filter_map(|(kind, setting)| Some((kind, setting?)))
        {
            urls.split_whitespace()
                .for_each(|url| self.add(kind, None, (url.into(), source.clone()), (None, None)));
        }
        self.trust(
            user,
            &["PIP_CERT", "REQUESTS_CA_BUNDLE", "SSL_CERT_FILE"],
            pip.remove("cert").map(|(path, _)| path),
        );
    }

    pub(super) fn read_cargo(&mut self, user: &User<'_>) {
        let home = user.path(&["CARGO_HOME"], ".cargo");
        let file = Some(home.join("config"))
            .filter(|old| (user.read)(old).is_some())
            .unwrap_or_else(|| home.join("config.toml"));
        let config = self.toml(user, &file);
        let named =
            config.get("registries").and_then(Item::as_table_like).into_iter().flat_map(|table| table.iter());
        let mirror = text_at(&config, &["source", "crates-io", "replace-with"]).map(|name| (name, None));
        for (name, scope) in mirror.into_iter().chain(named.map(|(name, _)| (name, Some(name)))) {
            let url = text_at(&config, &["source", name, "registry"])
                .or_else(|| text_at(&config, &["registries", name, "index"]));
            let credentials = self.toml(user, &home.join("credentials.toml"));
            let stored = || {
                [&credentials, &config]
                    .into_iter()
                    .find_map(|item| text_at(item, &["registries", name, "token"]))
            };
            let token =
                (user.variable)(&format!("CARGO_REGISTRIES_{}_TOKEN", name.to_uppercase().replace('-', "_")));
            let token = token.or_else(|| stored().map(String::from));
            self.add(
                RegistryKind::Cargo,
                scope,
                (url.unwrap_or_default().into(), user.shown(&file)),
                (None, token),
            );
        }
        self.trust(user, &["CARGO_HTTP_CAINFO"], text_at(&config, &["http", "cainfo"]).map(String::from));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(name: &str, content: &str) -> Found {
        let pem = "-----BEGIN PRIVATE KEY-----\nKEY\n-----END PRIVATE KEY-----\n-----BEGIN CERTIFICATE-----\r\nAA\r\nBB\r\n-----END CERTIFICATE-----";
        let all = BTreeMap::from([
            (name, content),
            ("TOKEN", "from-env"),
            ("ca.pem", pem),
            (".cargo/credentials.toml", "registries.corp.token = 'c'"),
        ]);
        let get = |name: &str| all.get(name).map(|text| text.to_string());
        let user = User {
            home: Path::new("/h"),
            variable: &get,
            read: &|path| get(path.strip_prefix("/h").ok()?.to_str()?),
        };
        let mut found = Found::default();
        found.read_npm(&user, "@own:registry=https://own.test/\n//own.test/:_authToken=${TOKEN}");
        found.read_python(&user);
        found.read_cargo(&user);
        found
    }

    #[test]
    fn a_mirror_is_found_with_its_own_login_only() {
        for (name, content, expected) in [
            (".npmrc", "registry=https://registry.npmjs.org/\n//registry.npmjs.org/:_authToken=publish", ""),
            (
                ".npmrc",
                "; note\r\nregistry = \"https://m.test/a/b\"\r\n//m.test/:_authToken=${TOKEN}\r\n",
                "Npm https://m.test/a/b from-env",
            ),
            (".npmrc", "registry=https://m.test.org/\n//m.test:_authToken=other", "Npm https://m.test.org/"),
            (
                ".npmrc",
                "@a:registry=https://m.test/\n//m.test/:_auth=bWU6cHc=",
                "Npm https://m.test/ @a me cHc=",
            ),
            (".npmrc", "//own.test/:_authToken=t", "Npm https://own.test/ @own t"),
            ("npm_config_registry", "http://m.test", "Npm http://m.test"),
            (
                ".config/pip/pip.conf",
                "[global]\nIndex_URL = https://me%40a:p%2F@m.test/simple",
                "Pypi https://m.test/simple me@a p/",
            ),
            (
                ".pip/pip.conf",
                "[install]\nextra-index-url =\n  https://a.test\n  https://b.test",
                "PypiExtra https://a.test; PypiExtra https://b.test",
            ),
            (
                ".config/uv/uv.toml",
                "[[index]]\nurl = 'https://m.test'\ndefault = true",
                "Pypi https://m.test",
            ),
            ("UV_DEFAULT_INDEX", "https://t@m.test/", "Pypi https://m.test/ t"),
            (
                ".cargo/config.toml",
                "source.crates-io.replace-with = 'm'\nsource.m.registry = 'sparse+https://m.test/'",
                "Cargo sparse+https://m.test/",
            ),
            (
                ".cargo/config",
                "registries.corp.index = 'sparse+https://m.test/'",
                "Cargo sparse+https://m.test/ corp c",
            ),
        ] {
            let describe = |Mirror { registry: Registry { kind, url, scope, user, .. }, token, .. }| {
                Vec::from_iter([format!("{kind:?}"), url].into_iter().chain(scope).chain(user).chain(token))
                    .join(" ")
            };
            assert_eq!(
                Vec::from_iter(find(name, content).mirrors.into_iter().map(describe)).join("; "),
                expected,
                "{content}"
            );
        }
    }

    #[test]
    fn only_certificates_are_taken_and_an_unusable_setting_is_named() {
        for (name, content) in [
            (".npmrc", "cafile=~/ca.pem"),
            ("PIP_CERT", "/h/ca.pem"),
            (".cargo/config.toml", "http.cainfo = '/h/ca.pem'"),
        ] {
            assert_eq!(
                String::from_iter(find(name, content).certificates.into_keys()),
                "-----BEGIN CERTIFICATE-----\nAABB\n-----END CERTIFICATE-----\n"
            );
        }
        for (name, content) in [
            ("PIP_INDEX_URL", "file:///hunter2"),
            (".npmrc", "registry=http://me:hunter2@127.0.0.1:4873/"),
            (".config/uv/uv.toml", "url = hunter2"),
        ] {
            let notes = find(name, content).notes.concat();
            assert!(notes.contains(name) && !notes.contains("hunter2"), "{notes}");
        }
    }
}
