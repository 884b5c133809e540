//! Tests the documented behaviour of the command line: output formats, exit codes and the effects of each command.

mod events;
mod local_cluster;
mod metrics;
mod placement;
mod runners;
mod shapes;
