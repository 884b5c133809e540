# The area and the tier of every test. An entry is the beginning of CRATE/TEST, where the crate `programs` stands for
# chaos/tests/programs. Of the entries under `gate` and `rest` that match a test, the longest counts.
#   gate        runs in every `make test`
#   rest        runs too with `make test AREA=NAME`
#   may_repeat  may run once more in CI. Never list a test that can find lost work, a double run or a broken wall.

budgets:
  gate:
    - "proxy/"
    - "programs/budgets::grants::s10_"
    - "programs/budgets::bill::a_new_price_list"
    - "programs/budgets::proxy::no_runner_and_no_file"
  rest:
    - "programs/budgets::"
    - "programs/parking::"
    - "programs/quotas::"

cli:
  gate:
    - "cli/"
    - "proposal/"
    - "servers/"
    - "settings/"
    - "programs/cli_contract::shapes::a_runner_has_all"
    - "programs/cli_contract::runners::wait_reports"
    - "programs/cli_contract::local_cluster::three_nodes"
    - "programs/bad_input::arguments::bad_names"
    - "programs/top::it_filters"
  rest:
    - "programs/bad_input::"
    - "programs/bundle::"
    - "programs/cli_contract::"
    - "programs/command_line::"
    - "programs/first_week::"
    - "programs/local_servers::"
    - "programs/top::"
  may_repeat:
    - "programs/cli_contract::shapes::a_runner_has_all"
    - "programs/bad_input::arguments::bad_names"
    - "programs/command_line::man_shows"
    - "programs/command_line::shell_completion"
    - "programs/top::the_form_"

cluster:
  gate:
    - "certs/"
    - "join/"
    - "model/"
    - "node/"
    - "proto/"
    - "raft/"
    - "programs/cluster::leadership_is_handed_over"
    - "programs/join_login::a_used_token"
    - "programs/request_id::twenty_concurrent"
  rest:
    - "model/sequences::a_shuffled_log"
    - "raft/tests::crash_points::p1_an_interrupted"
    - "model/command::trim::tests::p25_p26_repeated_trims"
    - "model/runner::end::tests::a_reported_exit_decides"
    - "programs/changed_ca::"
    - "programs/clock_steps::"
    - "programs/clocks::"
    - "programs/cluster::"
    - "programs/join_login::"
    - "programs/late_address::"
    - "programs/moved_nodes::"
    - "programs/networks::"
    - "programs/off_for_long::"
    - "programs/old_directory::"
    - "programs/planned_stop::"
    - "programs/request_id::"
    - "programs/strangers::"
    - "programs/unread::"
    - "programs/wrong_clocks::"

failures:
  gate:
    - "programs/survive_leader_kill::"
    - "programs/survive_host_cut::"
    - "programs/survive_agent_kill::a_client_on_a_terminal"
    - "programs/survive_restore::p30_an_older_backup"
    - "programs/power_cut::"
    - "programs/restored::gate::p30_a_trial"
    - "programs/restored::sessions::a_backup_that_lacks"
  rest:
    - "programs/backups::"
    - "programs/restored::"
    - "programs/no_quorum::"
    - "programs/node_kill::"
    - "programs/survive_"
    - "programs/trial::"

forge:
  gate:
    - "contributions/"
    - "forge/"
    - "test-forge/"
    - "programs/forge::one_conversation_goes_from_the_issue_to_the_merge::on_github"
    - "programs/forge::strangers::g4_nothing_of_a_reader_starts_work_or_reaches_the_model::on_gitea"
  rest:
    - "programs/forge::"
    - "test-forge/faults::on_gitea"
    - "test-forge/gitea::"
    - "test-forge/recorded::"
    - "test-forge/conformance::"
    - "test-forge/issues::on_gitea"
    - "test-forge/pulls::on_gitea"
    - "test-forge/merging::on_gitea"

history:
  gate:
    - "programs/history::outages::every_event_reaches"
    - "programs/history::schema::every_"
  rest:
    - "programs/history::"
  may_repeat:
    - "programs/history::schema::every_"

inbox:
  gate:
    - "programs/inbox::answers::s7_a_second_answer"
    - "programs/inbox::claude::questions_of_a_chat"
    - "programs/notify::links::"
  rest:
    - "programs/inbox::"
    - "programs/notify::"

interfaces:
  gate:
    - "programs/doors::mcp::a_client_starts"
    - "programs/doors::tasks::every_interface"
    - "programs/rest::calls::curl_gets_the_same"
    - "programs/roles::table::"
    - "programs/roles::variables::s12_a_withheld_edit"
    - "programs/page::the_built_files"
    - "programs/page::the_first_page"
    - "outbound/"
    - "preview/"
    - "signon/"
  rest:
    - "programs/sign_on::"
    - "programs/doors::"
    - "programs/page::"
    - "programs/rest::"
    - "programs/roles::"
  may_repeat:
    - "programs/page::the_built_files"
    - "programs/rest::python::"

manual:
  gate:
    - "programs/manual::lists::"
    - "programs/manual::output::"
    - "programs/manual::project_file::"
    - "programs/manual::tables::"
    - "programs/manual::text::"
    - "programs/manual::tutorial::the_first"
  rest:
    - "programs/manual::"
  may_repeat:
    - "programs/manual::lists::"
    - "programs/manual::text::"

packages:
  gate:
    - "programs/deploy::"
    - "programs/packages::"
  rest:
    - "programs/deploy::env_file::"
    - "programs/deploy::monitoring::"
    - "programs/packages::long::"
    - "programs/ssh_install::"
  may_repeat:
    - "programs/deploy::monitoring::"

previews:
  rest:
    - "programs/previews::"

releases:
  gate:
    - "programs/releases::"
    - "sim/project_files::"
  rest:
    - "programs/releases::automation::earlier::"
    - "programs/releases::changes::earlier::"
    - "programs/releases::migration::the_state_of_every_release_opens_after"
    - "programs/releases::migration::the_state_of_every_single_node"
    - "programs/releases::migration::two_of_three"
    - "programs/releases::sessions::after_years"
    - "programs/releases::sessions::earlier::"
    - "programs/releases::stored::a_stored_cluster_resumes_after_"
    - "programs/releases::stored::earlier::"
    - "programs/releases::team::earlier::"
    - "programs/releases::unattended::earlier::"
    - "programs/releases::unattended::newest::stored_tasks_continue_after_finalize"

reports:
  gate:
    - "test-report/"
  rest:
    - "test-report/amendments::"
    - "test-report/outcomes::"
    - "test-report/reach::"
    - "test-report/traps::"
    - "test-report/verdicts::"
    - "test-report/workspaces::"
    - "test-report/wrappers::"
    - "programs/verdicts::"

runners:
  gate:
    - "agent/"
    - "screen/"
    - "programs/attach_screen::vim_is_drawn_right_on_a_larger"
    - "programs/kill_tree::kill_ends_a_daemonised"
    - "programs/restart_policy::on_failure_restarts"
  rest:
    - "agent/supervisor::tests::the_hello_of_a_full_host"
    - "agent/egress::resolver::tests::x3_a_million"
    - "programs/attach_"
    - "programs/earlier_output::"
    - "programs/ends::"
    - "programs/first_deadline::"
    - "programs/idle_hosts::"
    - "programs/kill_tree::"
    - "programs/pause::"
    - "programs/restart_policy::"
    - "programs/unprivileged::"
  may_repeat:
    - "programs/attach_observer::"
    - "programs/attach_screen::top_is_drawn"
    - "programs/attach_screen::vim_is_drawn"

sandbox:
  gate:
    - "programs/sandbox::plain::x1_x3"
    - "programs/sandbox::defaults::a_coding_agent"
    - "programs/sandbox::personal::x1_a_chat"
    - "programs/sandbox::remedies::the_quick"
    - "programs/sandbox::remedies::x1_"
    - "programs/sandbox::remedies::every_remedy_works_after_make_up"
    - "programs/sandbox::escapes::"
    - "programs/sandbox::evidence::g8_"
    - "programs/sandbox::test_reports::g8_"
    - "programs/sandbox::second_opinion::a_change_that"
    - "programs/sandbox::disk::the_"
    - "programs/sandbox::languages::x7_"
    - "programs/sandbox::init::an_application"
  rest:
    - "programs/isolation"
    - "programs/sandbox::"
    - "programs/setups::"

scheduling:
  gate:
    - "scheduler/"
    - "programs/placement::groups_are_spread"
    - "programs/queue::a_higher_priority"
    - "programs/pools::a_session_outlives"
  rest:
    - "scheduler/large::five_projects"
    - "programs/burst::"
    - "programs/placement::"
    - "programs/pools::"
    - "programs/queue::"

sessions:
  gate:
    - "adapter/"
    - "checkpoint/"
    - "check-status/"
    - "journal/"
    - "launch/"
    - "store/"
    - "stub/plain::"
    - "stub/scripted::the_adapter_concludes"
    - "programs/sessions::deaths::a_session_whose_host_dies"
    - "programs/sessions::checks::failures_go_back"
    - "programs/sessions::results::w5_"
    - "programs/sessions::merges::w2_a_merge_keeps"
    - "programs/sessions::messages::a_task_takes_messages"
    - "programs/sessions::laptop::a_large_repository"
  rest:
    - "checkpoint/delivery::g2_the_delivered_tree"
    - "checkpoint/delivery::g8_what_is_left_out"
    - "checkpoint/oracle::g2_random"
    - "checkpoint/large_clones::"
    - "checkpoint/merge::a_submodule_gets"
    - "checkpoint/merge::every_kind_of_conflict"
    - "checkpoint/merge::histories_merge"
    - "checkpoint/merge::the_same_files"
    - "checkpoint/overlaps::only_changes"
    - "checkpoint/pull::a_later_pull_merges"
    - "checkpoint/pull::a_pull_under_another"
    - "checkpoint/pull::merged_work_that"
    - "checkpoint/random_merges::"
    - "checkpoint/spares::no_damage"
    - "checkpoint/storage::many_checkpoints"
    - "checkpoint/times::a_checkpoint_has_the_bytes"
    - "store/archive::a_cluster_is_restored"
    - "store/backups::a_backup_adds"
    - "store/backups::every_"
    - "store/backups::what_"
    - "checkpoint/outdated::a_database_that_is_being_written"
    - "checkpoint/states::every_kind_of_repository"
    - "checkpoint/spares::a_"
    - "checkpoint/publish::g2_many_checkpoints"
    - "stub/"
    - "programs/overlaps::"
    - "programs/sessions::"
    - "programs/store_"

simulation:
  gate:
    - "sim/"
  rest:
    - "sim/leases::p5_"
    - "sim/store::s4_some_seeds"
    - "sim/pulls::g1_g3_nothing"
    - "sim/pulls::g10_no_pass_is_claimed"
    - "sim/pulls::g11_many_combinations"
    - "sim/pulls::g12_"
    - "sim/workflows::the_judge"
    - "sim/pause::"
    - "sim/seeds::each_rare_situation"
    - "sim/seeds::a_pool_removes"
    - "sim/spending::each_"
    - "sim/spending::s10_budgets_and_a_schedule"
    - "sim/steady::"
    - "sim/store::s4_a_death_while"

stacks:
  gate:
    - "programs/stacks::the_manual_"
  rest:
    - "programs/stacks::"
    - "programs/sandbox::languages::real_"

tooling:
  gate:
    - "chaos/"
    - "needs/"
    - "suite/"
    - "programs/scripts::"
  rest:
    - "programs/harness::"
  may_repeat:
    - "programs/harness::top_looks"
    - "programs/harness::vim_looks"

providers:
  gate:
    - "programs/providers::keys::x9_"
    - "programs/providers::keys::an_endpoint"
    - "programs/providers::setup::each_mistake"
    - "programs/providers::agents::claude_code_on_bedrock"
  rest:
    - "programs/providers::"

unattended:
  gate:
    - "programs/unattended::continuing::a_task_continues"
    - "programs/unattended::continuing::a_usage_limit"
    - "programs/unattended::limits::a_task_asks"
    - "programs/unattended::provider::a_lasting"
    - "programs/unattended::setup::a_failed_download"
  rest:
    - "programs/unattended::"

upgrades:
  rest:
    - "programs/survive_upgrade::"
