//! The servers under `preview.servers`.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::document::inside_tree;
use super::preview::COMMAND_BYTES_MAX;
use super::schema::keys_of;
use crate::yaml::{Leaf, Place};

const SERVERS_MAX: usize = 8;
const NAME_BYTES_MAX: usize = 32;
const HOST_BYTES_MAX: usize = 128;
const EXAMPLE: &str = "`api: {command: npm start, port: 3000}`";

/// One server of a preview.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(deny_unknown_fields)]
pub struct PreviewServer {
    /// In lower case, with `_` for `-`.
    #[schemars(skip)]
    pub name: Option<String>,
    /// A shell command that runs the server in the foreground.
    #[schemars(example = &"npm start")]
    pub command: String,
    /// The directory in which the command runs. The default is the repository's root.
    #[schemars(example = &"backend")]
    pub dir: Option<String>,
    /// The port on which the server accepts plain HTTP. The command also gets it as `$PORT`.
    #[schemars(example = 3000)]
    pub port: u16,
    /// The host name that the server expects in requests.
    #[schemars(example = &"api.test")]
    pub host: Option<String>,
}

pub(super) fn port(leaf: &Leaf) -> Result<u16, String> {
    let text = leaf.text()?.unwrap_or_default();
    let number = text.trim().parse().ok().filter(|number| *number > 0);
    number.ok_or_else(|| format!("the port \"{text:.20}\" is not a number from 1 to 65535"))
}

pub(super) fn host(text: String) -> Result<String, String> {
    let is_name = (1..=HOST_BYTES_MAX).contains(&text.len())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || ".-".contains(c));
    is_name
        .then(|| text.to_ascii_lowercase())
        .ok_or_else(|| "write the host like shop.test, without a scheme or port".into())
}

fn incomplete(name: &str) -> String {
    format!("the server {name} needs both a command and a port, such as {EXAMPLE}")
}

#[derive(Debug)]
struct Entry {
    name: String,
    named_at: Place,
    keys: BTreeSet<String>,
    server: PreviewServer,
}

/// Collects the servers from the keys of the file, in their order.
#[derive(Debug, Default)]
pub(super) struct Servers(Vec<Entry>);

impl Servers {
    pub(super) fn take(&mut self, leaf: &Leaf) -> Result<(), String> {
        let Some((rest, named_at)) = leaf.path.strip_prefix("preview.servers.").zip(leaf.keys_at.get(2))
        else {
            return if leaf.value.is_null() {
                Ok(())
            } else {
                Err(format!("write the servers by name, such as {EXAMPLE}"))
            };
        };
        let (name, key) = rest.split_once('.').ok_or_else(|| incomplete(&format!("{rest:.40}")))?;
        let at = self.position_of(name, *named_at)?;
        let (earlier, later) = self.0.split_at_mut(at);
        let Entry { keys, server, .. } = &mut later[0];
        if !keys.insert(key.into()) {
            return Err(format!("{:.80} is given twice", leaf.path));
        }
        match key {
            "command" => server.command = leaf.text()?.unwrap_or_default().trim().into(),
            "dir" => server.dir = inside_tree(Vec::from_iter(leaf.text()?), "dir")?.pop(),
            "host" => server.host = leaf.text()?.map(host).transpose()?,
            "port" => server.port = port(leaf)?,
            _ => return Err(format!("a server has no key {key:.60}, only {}", keys_of::<PreviewServer>())),
        }
        if server.command.len() > COMMAND_BYTES_MAX {
            return Err(format!("the command is longer than {COMMAND_BYTES_MAX} bytes; move it to a script"));
        }
        match earlier.iter().find(|other| key == "port" && other.server.port == server.port) {
            Some(other) => {
                Err(format!("the servers {} and {name} both use port {}", other.name, server.port))
            }
            None => Ok(()),
        }
    }

    /// Adds the server if it is new.
    fn position_of(&mut self, name: &str, named_at: Place) -> Result<usize, String> {
        if let Some(at) = self.0.iter().position(|entry| entry.name == name) {
            let is_same = self.0[at].named_at == named_at;
            return is_same.then_some(at).ok_or_else(|| format!("the server {name} is given twice"));
        }
        if !(1..=NAME_BYTES_MAX).contains(&name.len())
            || !name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        {
            return Err(format!("a server's name has at most {NAME_BYTES_MAX} letters, digits, `-` and `_`"));
        }
        if self.0.len() == SERVERS_MAX {
            return Err(format!("a preview has at most {SERVERS_MAX} servers"));
        }
        self.0.push(Entry {
            name: name.into(),
            named_at,
            keys: BTreeSet::new(),
            server: PreviewServer::default(),
        });
        Ok(self.0.len() - 1)
    }

    pub(super) fn finish(self) -> Result<Vec<PreviewServer>, String> {
        let complete = |Entry { name, named_at: (line, _), server, .. }| {
            if server.command.is_empty() || server.port == 0 {
                return Err(format!("line {line}: {}", incomplete(&name)));
            }
            Ok(PreviewServer { name: Some(name), ..server })
        };
        self.0.into_iter().map(complete).collect()
    }
}
