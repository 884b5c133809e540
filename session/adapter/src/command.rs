//! The fallback adapter. It handles all commands other than the supported coding agents, and runs them exactly as the user typed
//! them.

use crate::adapter::{Adapter, Host, Launch, Properties};
use crate::{Mode, Result, Start};

pub(crate) struct PlainCommand;

impl Adapter for PlainCommand {
    fn properties(&self) -> Properties {
        Properties { name: "command", ..Properties::default() }
    }

    fn recognises(&self, _command: &[String]) -> bool {
        true
    }

    fn mode(&self, _command: &[String], _wants_chat: bool, has_tty: bool) -> Mode {
        // A task runs without a terminal, and ends when its work is done.
        if has_tty { Mode::Terminal } else { Mode::Task }
    }

    /// Decides what the program is started with.
    fn plan(&self, start: &Start, _host: &Host) -> Result<Launch> {
        // The first word of the command is the program's name, which is not an argument.
        Ok(Launch { arguments: start.command.iter().skip(1).cloned().collect(), ..Launch::default() })
    }
}
