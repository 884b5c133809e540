//! `stratavore-agent` supervises the runners of one host. The same executable also runs as the agent's helper processes, which its first
//! argument selects:
//!
//! - A *shim* owns one runner's terminal and outlives the agent. The *zygote* forks the shims.
//! - The *entry points* start the program of a coding session, or a command of `stratavore exec`.
//! - The *hook* is what a coding agent calls to pass on a question for a person.
//! - The *proxy* forwards the runners' requests to a model provider.
//! - A *worker* accesses the files of a runner that has a Unix account of its own.

use std::process::ExitCode;

use stratavore_agent::sessions::{entrypoint, proxy, worker};

fn main() -> ExitCode {
    // The helpers are selected before anything is set up, because a shim must have one thread, and no runtime, log or argument parser.
    let command = std::env::args_os().nth(1).unwrap_or_default();
    if command == "shim" {
        stratavore_agent::shim::main();
    }
    if command == stratavore_agent::shim::zygote::ARGUMENT {
        stratavore_agent::shim::zygote::main();
    }
    if command == entrypoint::SESSION {
        return entrypoint::session();
    }
    if command == stratavore_adapter::questions::HOOK {
        stratavore_adapter::questions::hook(&Vec::from_iter(std::env::args_os().skip(2)));
        return ExitCode::SUCCESS;
    }
    if command == proxy::ARGUMENT {
        return proxy::main();
    }
    if command == entrypoint::EXEC || command == entrypoint::EXEC_ISOLATED {
        return entrypoint::exec(command == entrypoint::EXEC_ISOLATED);
    }
    if command == worker::ARGUMENT {
        return worker::main();
    }
    stratavore_agent::main()
}
