//! The adapter for any other command, which runs as it was typed.

use crate::adapter::{Adapter, Host, Launch, Properties};
use crate::{Mode, Result, Start};

pub(crate) struct Plain;

impl Adapter for Plain {
    fn properties(&self) -> Properties {
        Properties { name: "command", ..Properties::default() }
    }

    fn recognises(&self, _: &[String]) -> bool {
        true
    }

    fn mode(&self, _: &[String], _: bool, tty: bool) -> Mode {
        if tty { Mode::Terminal } else { Mode::Task }
    }

    fn plan(&self, start: &Start, _: &Host) -> Result<Launch> {
        Ok(Launch { arguments: start.command.iter().skip(1).cloned().collect(), ..Launch::default() })
    }
}
