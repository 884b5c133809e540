//! Tests of the real programs from outside, all in one test program: a new one is a new file and a line here. Each runs in a
//! process of its own and starts what it needs.

#![allow(clippy::unwrap_used, reason = "the lint's exemption for tests misses what they share")]

mod attach_observer;
mod attach_screen;
mod attach_terminal;
mod bad_input;
mod budgets;
mod changed_ca;
mod cli_contract;
mod clocks;
mod cluster;
mod deploy;
mod earlier_output;
mod ends;
mod first_week;
mod harness;
mod history;
mod idle_hosts;
mod join_login;
mod kill_tree;
mod late_address;
mod local_servers;
mod moved_nodes;
mod no_quorum;
mod node_kill;
mod off_for_long;
mod old_directory;
mod placement;
mod planned_stop;
mod power_cut;
mod queue;
mod releases;
mod request_id;
mod restart_policy;
mod roles;
mod sessions;
mod strangers;
mod survive_agent_kill;
mod survive_all_nodes_kill;
mod survive_altered_row;
mod survive_gateway_cut;
mod survive_host_cut;
mod survive_host_removal;
mod survive_leader_freeze;
mod survive_leader_kill;
mod survive_reboot;
mod survive_restore;
mod survive_second_incarnation;
mod survive_token_race;
mod survive_typing;
mod survive_upgrade;
mod survive_voter_changes;
mod unprivileged;
mod unread;
mod wrong_clocks;
