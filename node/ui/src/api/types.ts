// Generated from the OpenAPI document by node/src/web/page_types.rs: `make manual`. The .proto files describe each field.

export interface AcceptTaskRequest {
  reason: string;
  request_id: string;
  session: string;
  warnings: string[];
}

export interface AcceptTaskResponse {
}

export interface Account {
  limits: RateLimit[];
  name: string;
  sessions: string[];
}

export interface AddChannelRequest {
  buttons_ms?: number;
  events: string[];
  everybody: boolean;
  from: string;
  login: string;
  min_priority: string;
  name: string;
  personal: boolean;
  projects: string[];
  quiet_hours: string;
  remind_after_ms?: number;
  replace: boolean;
  request_id: string;
  service: string;
  text: string;
  time_zone: string;
  to: string;
  token: string;
  url: string;
  wake_priority: string;
}

export interface AddChannelResponse {
  channel?: NotifyChannel;
  notes: string[];
}

export interface AnswerQuestionRequest {
  choice: string;
  question: string;
  request_id: string;
  text: string;
  through: string;
}

export interface AnswerQuestionResponse {
  question?: Question;
}

export interface Answers {
  AnswerQuestion: AnswerQuestionResponse;
  CreateProject: CreateProjectResponse;
  ExplainRunner: ExplainRunnerResponse;
  GetBill: GetBillResponse;
  GetConversation: GetConversationResponse;
  GetDiff: GetDiffResponse;
  GetOverview: GetOverviewResponse;
  GetQuestion: GetQuestionResponse;
  GetRunner: GetRunnerResponse;
  GetScreen: GetScreenResponse;
  GetSession: GetSessionResponse;
  GetSessionCosts: GetSessionCostsResponse;
  ListTests: ListTestsResponse;
  GetStatus: GetStatusResponse;
  KillRunners: KillRunnersResponse;
  LaunchRunners: LaunchRunnersResponse;
  ListAudit: ListAuditResponse;
  ListBudgets: ListBudgetsResponse;
  ListCodingAgents: ListCodingAgentsResponse;
  ListHosts: ListHostsResponse;
  ListLimits: ListLimitsResponse;
  ListProjects: ListProjectsResponse;
  ListQuestions: ListQuestionsResponse;
  ListSecrets: ListSecretsResponse;
  RestartRunner: RestartRunnerResponse;
  SendInput: SendInputResponse;
  SetSecret: SetSecretResponse;
  SetProvider: SetProviderResponse;
  RemoveProvider: RemoveProviderResponse;
  GetSetup: ProjectSetup;
  StartSetup: StartSetupResponse;
  StartTask: StartTaskResponse;
  ContinueTask: ContinueTaskResponse;
  ArchiveSession: ArchiveSessionResponse;
  DeleteSession: DeleteSessionResponse;
  GetPrices: PriceList;
  ListBranches: ListBranchesResponse;
  ListSessions: ListSessionsResponse;
  AcceptTask: AcceptTaskResponse;
  ChooseAttempt: ChooseAttemptResponse;
  GetOutcomes: GetOutcomesResponse;
  ListAttempts: ListAttemptsResponse;
  ListForges: ListForgesResponse;
  ListMessages: ListMessagesResponse;
  ListProfiles: ListProfilesResponse;
  PublishSession: PublishSessionResponse;
  WithdrawMessage: WithdrawMessageResponse;
  AddChannel: AddChannelResponse;
  ListChannels: ListChannelsResponse;
  ListDevices: ListDevicesResponse;
  ListUsers: ListUsersResponse;
  RemoveChannel: RemoveChannelResponse;
  RemoveDevice: RemoveDeviceResponse;
  TestChannel: TestChannelResponse;
  UseStore: StoreResponse;
  ClearEnvironments: ClearEnvironmentsResponse;
  ListEnvironments: ListEnvironmentsResponse;
  ListPools: ListPoolsResponse;
  ListPreviews: ListPreviewsResponse;
  ListPulls: ListPullsResponse;
  ListSchedules: ListSchedulesResponse;
  RemoveSchedule: RemoveScheduleResponse;
  ResolveLaunch: ResolveLaunchResponse;
  UpdateProject: UpdateProjectResponse;
  ListDestinations: ListDestinationsResponse;
  SetBudget: ListBudgetsResponse;
  ResetBudget: ListBudgetsResponse;
  SetQuota: SetQuotaResponse;
  SetHostCordon: SetHostCordonResponse;
  DrainHost: DrainHostResponse;
  DeclareHostDead: DeclareHostDeadResponse;
  RemoveHost: RemoveHostResponse;
  CreateToken: CreateTokenResponse;
  SetRoles: SetRolesResponse;
  RemoveUser: RemoveUserResponse;
  RemoveProject: RemoveProjectResponse;
  ConnectForge: ConnectForgeResponse;
  DisconnectForge: DisconnectForgeResponse;
  SetRunnerPause: SetRunnerPauseResponse;
  ListTokens: ListTokensResponse;
  RevokeToken: RevokeTokenResponse;
}

export interface ArchiveSessionRequest {
  request_id: string;
  session: string;
  undo: boolean;
}

export interface ArchiveSessionResponse {
}

export interface Assessment {
  base?: string;
  commit?: string;
  evidence?: Evidence;
  opinion?: Opinion;
}

export interface Attempt {
  agent: string;
  checks: string;
  chosen: boolean;
  edited_tests: string[];
  evidence?: Evidence;
  files_changed: number;
  is_extrapolated: boolean;
  is_unpriced: boolean;
  lines_added?: number;
  lines_removed?: number;
  micro_usd: number;
  model: string;
  name: string;
  outcome: string;
  proof: string;
  rounds: number;
  session: string;
  state: string;
  succeeded: boolean;
  tokens: number;
}

export interface AttemptChoices {
  agent: string;
  home: string;
  model: string;
}

export interface AuditEntry {
  abandoned: boolean;
  actor: string;
  arguments: string;
  id?: EventId;
  outcome: string;
  project: string;
  time_unix_ms: number;
  verb: string;
}

export interface AwaitedMessage {
  first_line?: string;
  sender: string;
}

export interface BillLine {
  estimated_tokens: number;
  extrapolated_tokens: number;
  group: string[];
  margin_micro_usd: number;
  subscription: boolean;
  unpriced_tokens: number;
  usage?: Usage;
}

export interface Budget {
  action: string;
  amount: number;
  exhausted: boolean;
  granted: number;
  period: string;
  scope: string;
  since_unix_ms: number;
  spent: number;
  time_zone: string;
  unit: string;
  until_unix_ms: number;
}

export interface BudgetKey {
  period: string;
  scope: string;
  unit: string;
}

export interface BudgetUser {
  granted?: Cost;
  host: string;
  refusal: string;
  session: string;
}

export interface ChangeAction {
  check?: boolean;
  fetch?: FetchedBranch;
  push?: PushedCommits;
  upload?: UploadedBranch;
}

export interface ChangedFile {
  contents: string;
  kind: string;
  lines_added?: number;
  lines_removed?: number;
  path: string;
  renamed_from?: string;
}

export interface CheckReport {
  coverage?: Coverage;
  last_lines?: string;
  more_unchecked?: number;
  results: CheckResult[];
  round: number;
  skipped: string[];
  state: string;
  tests: TestSummary[];
  unchecked: string[];
  waived: string[];
}

export interface CheckResult {
  command: string;
  fails_on_base: boolean;
  failure: string;
  is_explained: boolean;
  name?: string;
}

export interface CheckRun {
  base?: string;
  checks: string;
  report?: CheckReport;
  runner: string;
  tree: string;
}

export interface Checks {
  commands: string[];
  rounds?: number;
}

export interface ChooseAttemptRequest {
  request_id: string;
  session: string;
}

export interface ChooseAttemptResponse {
}

export interface Clash {
  failure: string;
  files: string[];
  pulls: number[];
}

export interface ClearEnvironmentsRequest {
  all: boolean;
  host: string;
  id: string;
  project: string;
  request_id: string;
}

export interface ClearEnvironmentsResponse {
  environments: Environment[];
  silent_hosts: string[];
}

export interface CodingAgent {
  agent: string;
  command: string[];
  label: string;
  logins: string[];
}

export interface Conclusion {
  holds?: boolean;
  output?: string;
  text: string;
}

export interface ConnectForgeRequest {
  api_url: string;
  app_id: string;
  bots: Record<string, boolean>;
  branch_prefix?: string;
  ci_timeout_ms?: number;
  ci_wait_ms?: number;
  ignored_jobs: Record<string, boolean>;
  kind: string;
  label?: string;
  labels: Record<string, boolean>;
  linked_only?: boolean;
  links: Record<string, string>;
  merge_check_interval_ms?: number;
  micro_usd_limit?: number;
  open_max?: number;
  poll_ms?: number;
  project: string;
  pushes_to_author?: boolean;
  request_id: string;
  reviewers: Record<string, boolean>;
  rounds?: number;
  runs_hooks?: boolean;
  secret?: string;
  signing_key?: string;
  signs_off?: boolean;
  token_limit?: number;
  wants_second_approval?: boolean;
}

export interface ConnectForgeResponse {
  forge?: Forge;
  notes: string[];
  webhook_secret: string;
  webhook_url: string;
}

export interface Constraints {
  avoid: string[];
  forbid: string[];
  group: string;
  prefer: string[];
  require: string[];
  resources: Record<string, number>;
  spread: string;
  tolerations: string[];
}

export interface ContinueTaskRequest {
  action?: ChangeAction;
  approve_plan?: string;
  check_turn?: number;
  command: string[];
  cost_limit_micro_usd?: number;
  env: EnvVar[];
  fork?: SessionOrigin;
  fresh: boolean;
  god: string;
  home: string;
  host: string;
  image?: string;
  interactive?: Interaction;
  interrupt: boolean;
  isolation: ("ISOLATION_UNSPECIFIED" | "ISOLATION_PROCESS" | "ISOLATION_USER" | "ISOLATION_SANDBOX" | "ISOLATION_CONTAINER");
  max_runtime_ms?: number;
  message: string;
  model?: string;
  name: string;
  no_queue: boolean;
  only_if_ended: boolean;
  plan?: boolean;
  request_id: string;
  task: string;
  unattended?: boolean;
}

export interface ContinueTaskResponse {
  check_run?: string;
  notes: string[];
  queued_reason: string;
  runner?: Runner;
  task?: Session;
}

export interface ConversationMessage {
  authors: string[];
  call_id: string;
  edits: FileEdit[];
  failed: boolean;
  notices?: string;
  role: string;
  text: string;
  truncated: boolean;
  turn: number;
  words?: string;
}

export interface Cost {
  micro_usd: number;
  tokens: number;
}

export interface CostLimit {
  from_file: boolean;
  micro_usd: number;
  only_lowers: boolean;
}

export interface Coverage {
  measured_lines: number;
  problem?: string;
  text: string;
  unknown_files: number;
  untested: UntestedLines[];
  untested_lines: number;
}

export interface CreateProjectRequest {
  agent: string;
  command: string[];
  max_memory_bytes: number;
  max_runners: number;
  name: string;
  path: string;
  repository?: ProjectRepository;
  request_id: string;
  time_zone: string;
}

export interface CreateProjectResponse {
  project?: Project;
}

export interface CreateTokenRequest {
  labels: Record<string, string>;
  pins_answer: boolean;
  request_id: string;
  role: ("ROLE_UNSPECIFIED" | "ROLE_NODE" | "ROLE_HOST" | "ROLE_USER" | "ROLE_API");
  roles?: Roles;
  secret_sha256: string;
  token_id: string;
  ttl_ms: number;
  uses?: number;
}

export interface CreateTokenResponse {
  ca_pin: string;
  cluster_id: string;
  join_addresses: string[];
  token?: TokenInfo;
}

export interface DeclareHostDeadRequest {
  host: string;
  request_id: string;
  seen?: Epoch;
}

export interface DeclareHostDeadResponse {
  host?: Host;
}

export interface DeleteSessionRequest {
  abandon_pull_request: boolean;
  request_id: string;
  session_id: string;
}

export interface DeleteSessionResponse {
}

export interface DestinationUse {
  connections: number;
  destination: string;
  reason: string;
  refused: number;
}

export interface Device {
  admitted: boolean;
  created_at_unix_ms: number;
  expires_at_unix_ms: number;
  id: string;
  name: string;
  user: string;
}

export interface DisconnectForgeRequest {
  project: string;
  request_id: string;
}

export interface DisconnectForgeResponse {
}

export interface DrainHostRequest {
  accept_loss: boolean;
  host: string;
  request_id: string;
}

export interface DrainHostResponse {
  host?: Host;
  unsaved: string[];
}

export interface EnvVar {
  name: string;
  value: string;
}

export interface Environment {
  build_ms: number;
  bytes: number;
  cleared: boolean;
  created_at_unix_ms: number;
  files: number;
  host: string;
  id: string;
  image: string;
  person: string;
  project: string;
  sessions: number;
  setup: string;
  used_at_unix_ms: number;
}

export interface Epoch {
  incarnation: number;
  index: number;
}

export interface Event {
  abandoned: boolean;
  actor: string;
  epoch?: Epoch;
  exit_code?: number;
  host: string;
  id?: EventId;
  project: string;
  reason: string;
  runner: string;
  runner_name: string;
  signal?: number;
  time_unix_ms: number;
  type: string;
}

export interface EventId {
  incarnation: number;
  index: number;
  ordinal: number;
}

export interface Evidence {
  change?: Conclusion;
  new_tests?: Conclusion;
  old_tests?: Conclusion;
}

export interface Exit {
  code?: number;
  core_dumped: boolean;
  detail: string;
  leftovers: string[];
  max_rss_bytes: number;
  oom_killed: boolean;
  reason: string;
  signal?: number;
  system_cpu_ms: number;
  user_cpu_ms: number;
}

export interface ExplainRunnerRequest {
  runner: string;
}

export interface ExplainRunnerResponse {
  advice: string;
  hosts: HostVerdict[];
  lacks_program: boolean;
  queue_position: number;
  runner?: Runner;
  summary: string;
}

export interface FetchedBranch {
  branch?: string;
  url: string;
}

export interface FileEdit {
  after: string;
  before: string;
  patch: string;
  path: string;
  truncated: boolean;
}

export interface Forge {
  api_url: string;
  bots: string[];
  branch_prefix: string;
  ci_timeout_ms: number;
  ci_wait_ms: number;
  ignored_jobs: string[];
  kind: string;
  label: string;
  labels: string[];
  linked_only: boolean;
  links: Record<string, string>;
  login: string;
  merge_check_interval_ms?: number;
  micro_usd_limit?: number;
  open_max?: number;
  poll_ms: number;
  problem: string;
  project: string;
  pushes_to_author: boolean;
  repository: string;
  reviewers: string[];
  rounds: number;
  runs_hooks: boolean;
  signing_fingerprint: string;
  signs_off: boolean;
  token_limit: number;
  wants_second_approval: boolean;
}

export interface GetBillRequest {
  by: string[];
  since_unix_ms: number;
  until_unix_ms?: number;
}

export interface GetBillResponse {
  incomplete: boolean;
  lines: BillLine[];
  unpriced_models: string[];
}

export interface GetConversationRequest {
  awaited: AwaitedMessage[];
  before: string;
  cursor: string;
  details: boolean;
  newest: number;
  session: string;
}

export interface GetConversationResponse {
  awaited: AwaitedMessage[];
  cursor: string;
  earlier: string;
  earlier_messages: number;
  messages: ConversationMessage[];
  more: boolean;
  origin?: SessionOrigin;
  reset: boolean;
}

export interface GetDiffRequest {
  by_file: boolean;
  context_lines?: number;
  download: ("DIFF_DOWNLOAD_UNSPECIFIED" | "DIFF_DOWNLOAD_PATCH" | "DIFF_DOWNLOAD_BEFORE" | "DIFF_DOWNLOAD_AFTER");
  fresh: boolean;
  offset: number;
  path?: string;
  session: string;
  since_turn?: number;
  skip_files: number;
  turn: number;
  uncommitted_at_start: boolean;
}

export interface GetDiffResponse {
  data: string;
  files: ChangedFile[];
  files_changed: number;
  is_pending: boolean;
  lines_added: number;
  lines_removed: number;
  notes: string[];
  patch: string;
  reviewed_turn?: number;
  stored_at_unix_ms: number;
  truncated: boolean;
  uncommitted_at_start?: UncommittedWork;
}

export interface GetOutcomesRequest {
  by: string[];
  project: string;
  weeks: number;
}

export interface GetOutcomesResponse {
  lines: OutcomeLine[];
  notes: string[];
}

export interface GetOverviewRequest {
  cursor: string;
  wait_ms: number;
}

export interface GetOverviewResponse {
  age_ms: number;
  cursor: string;
  more: boolean;
  only_done_remain: boolean;
  removed: string[];
  reset: boolean;
  rows: OverviewRow[];
  time_unix_ms: number;
  topics: string[];
}

export interface GetPricesRequest {
}

export interface GetQuestionRequest {
  question: string;
}

export interface GetQuestionResponse {
  full_text: string;
  input_json: string;
  problem: string;
  question?: Question;
}

export interface GetRunnerRequest {
  read?: ReadOptions;
  runner: string;
}

export interface GetRunnerResponse {
  events: Event[];
  info?: ReadInfo;
  runner?: Runner;
}

export interface GetScreenRequest {
  runner: string;
}

export interface GetScreenResponse {
  alternate: boolean;
  cursor_col: number;
  cursor_hidden: boolean;
  cursor_row: number;
  rows: string[];
  size?: WindowSize;
  title: string;
}

export interface GetSessionCostsRequest {
  session: string;
}

export interface GetSessionCostsResponse {
  lines: BillLine[];
}

export interface GetSessionRequest {
  session: string;
  session_or_task: string;
}

export interface GetSessionResponse {
  session?: Session;
}

export interface GetSetupRequest {
  project: string;
}

export interface GetStatusRequest {
  local: boolean;
  read?: ReadOptions;
}

export interface GetStatusResponse {
  alarms: string[];
  answered_by: number;
  cluster_id: string;
  cluster_version: number;
  digest: string;
  history: string;
  hosts: Host[];
  incarnation: number;
  info?: ReadInfo;
  maintenance_until_unix_ms: number;
  max_version: number;
  nodes: Node[];
  projects: number;
  quorum: boolean;
  runners_by_state: Record<string, number>;
  self_stop_ms?: number;
  unoptimised: boolean;
  uptime_ms: number;
  version: string;
  whoami: string;
}

export interface Host {
  agent_version: string;
  boot_id: string;
  cordoned: boolean;
  cpu_milli: number;
  draining: boolean;
  ephemeral: boolean;
  features: string[];
  forgotten: boolean;
  gateway: string;
  id: string;
  joined_at_unix_ms: number;
  labels: Record<string, string>;
  lease: string;
  lease_ms_left?: number;
  memory_bytes: number;
  memory_pressure: boolean;
  name: string;
  resources: Record<string, ResourceUse>;
  runners: number;
  slots: number;
  slots_used: number;
  state: ("HOST_STATE_UNSPECIFIED" | "HOST_STATE_JOINED" | "HOST_STATE_READY" | "HOST_STATE_UNREACHABLE" | "HOST_STATE_REMOVED");
  state_since_unix_ms: number;
  taints: string[];
}

export interface HostVerdict {
  feasible: boolean;
  host: string;
  reasons: string[];
  score: number;
}

export interface Interaction {
  cols: number;
  rows: number;
  style: ("INTERACTION_STYLE_UNSPECIFIED" | "INTERACTION_STYLE_CHAT" | "INTERACTION_STYLE_HEADLESS_CHAT" | "INTERACTION_STYLE_HEADLESS");
}

export interface KillRunnersRequest {
  all: boolean;
  force: boolean;
  project: string;
  request_id: string;
  runners: string[];
}

export interface KillRunnersResponse {
  runners: Runner[];
}

export interface LastStart {
  epoch?: Epoch;
  exit?: Exit;
  host: string;
}

export interface LaunchChoices {
  after: string[];
  agent: string;
  attempts: AttemptChoices[];
  branch: string;
  chat: boolean;
  checks?: Checks;
  choose: string;
  cost_limit?: CostLimit;
  has_agent_settings: boolean;
  home: string;
  include_commits: boolean;
  inputs: string;
  instructions: string;
  message: string;
  model: string;
  needs_check_port: boolean;
  needs_services: boolean;
  needs_test_reports: boolean;
  origin?: SessionOrigin;
  plan: boolean;
  profile: string;
  pull_request: boolean;
  task?: string;
  task_if_checked: boolean;
  waits_for_busy_host: boolean;
  workspace: ("WORKSPACE_UNSPECIFIED" | "WORKSPACE_PATH" | "WORKSPACE_WORKTREE" | "WORKSPACE_SCRATCH");
}

export interface LaunchRunnersRequest {
  action?: ChangeAction;
  choices?: LaunchChoices;
  count: number;
  include_uncommitted: boolean;
  name: string;
  no_queue: boolean;
  project: string;
  request_id: string;
  resume?: ResumeChoices;
  spec?: RunnerSpec;
}

export interface LaunchRunnersResponse {
  notes: string[];
  queued_reason: string;
  runners: Runner[];
}

export interface ListAttemptsRequest {
  count_lines: boolean;
  session: string;
}

export interface ListAttemptsResponse {
  attempts: Attempt[];
  choose: string;
  name: string;
  notes: string[];
}

export interface ListAuditRequest {
  actor: string;
  after?: EventId;
  before?: EventId;
  last: boolean;
  page_size: number;
  project: string;
  since_unix_ms: number;
  until_unix_ms: number;
  verbs: string[];
}

export interface ListAuditResponse {
  entries: AuditEntry[];
  next?: EventId;
  note: string;
  previous?: EventId;
}

export interface ListBranchesRequest {
  project: string;
  tip_of?: string;
}

export interface ListBranchesResponse {
  branches: string[];
  is_complete: boolean;
  tip?: string;
}

export interface ListBudgetsRequest {
  explain: boolean;
  scope: string;
}

export interface ListBudgetsResponse {
  budgets: Budget[];
  sessions: BudgetUser[];
}

export interface ListChannelsRequest {
  all: boolean;
}

export interface ListChannelsResponse {
  channels: NotifyChannel[];
}

export interface ListCodingAgentsRequest {
}

export interface ListCodingAgentsResponse {
  agents: CodingAgent[];
}

export interface ListDestinationsRequest {
  session: string;
}

export interface ListDestinationsResponse {
  destinations: DestinationUse[];
}

export interface ListDevicesRequest {
}

export interface ListDevicesResponse {
  devices: Device[];
}

export interface ListEnvironmentsRequest {
  host: string;
  project: string;
}

export interface ListEnvironmentsResponse {
  environments: Environment[];
  problems: WarmProblem[];
  silent_hosts: string[];
}

export interface ListForgesRequest {
}

export interface ListForgesResponse {
  forges: Forge[];
}

export interface ListHostsRequest {
  include_removed: boolean;
  read?: ReadOptions;
}

export interface ListHostsResponse {
  hosts: Host[];
  info?: ReadInfo;
  shared: Record<string, ResourceUse>;
}

export interface ListLimitsRequest {
}

export interface ListLimitsResponse {
  accounts: Account[];
}

export interface ListMessagesRequest {
  session: string;
  whole?: string;
}

export interface ListMessagesResponse {
  messages: WaitingMessage[];
}

export interface ListPoolsRequest {
}

export interface ListPoolsResponse {
  pools: Pool[];
}

export interface ListPreviewsRequest {
  project: string;
  session: string;
  with_logs: boolean;
}

export interface ListPreviewsResponse {
  previews: Preview[];
}

export interface ListProfilesRequest {
  project: string;
}

export interface ListProfilesResponse {
  profiles: Profile[];
}

export interface ListProjectsRequest {
  name: string;
  read?: ReadOptions;
}

export interface ListProjectsResponse {
  completes_launches: boolean;
  global_quotas: Quota[];
  info?: ReadInfo;
  projects: Project[];
}

export interface ListPullsRequest {
  all: boolean;
  page_token: string;
  project: string;
}

export interface ListPullsResponse {
  next_page_token: string;
  pulls: Pull[];
}

export interface ListQuestionsRequest {
  all: boolean;
  project: string;
  session: string;
}

export interface ListQuestionsResponse {
  more: number;
  other_tasks: WaitingTask[];
  questions: Question[];
  tasks: WaitingTask[];
}

export interface ListSchedulesRequest {
  project: string;
}

export interface ListSchedulesResponse {
  schedules: Schedule[];
}

export interface ListSecretsRequest {
  project: string;
}

export interface ListSecretsResponse {
  providers: ModelProvider[];
  secrets: Secret[];
}

export interface ListSessionsRequest {
  active_before_unix_ms?: number;
  active_since_unix_ms?: number;
  like_session: string;
  like_text: string;
  newest: number;
  overlapping: boolean;
  page_token: string;
  project: string;
  search: string;
  stages: string[];
  states: string[];
}

export interface ListSessionsResponse {
  more_found: number;
  next_page_token: string;
  ranking?: Ranking;
  sessions: Session[];
}

export interface ListTestsRequest {
  session: string;
  skip: number;
}

export interface ListTestsResponse {
  omitted: number;
  tests: TestResult[];
  total: number;
}

export interface ListTokensRequest {
}

export interface ListTokensResponse {
  tokens: TokenInfo[];
}

export interface ListUsersRequest {
}

export interface ListUsersResponse {
  users: User[];
}

export interface MergeCheck {
  clashes: Clash[];
  commit: string;
  is_current: boolean;
  result: string;
  target_fails_since: string;
  tested_with: number[];
}

export interface ModelProvider {
  api: string;
  bearer: boolean;
  has_key: boolean;
  model?: string;
  project: string;
  set_at_unix_ms: number;
  url: string;
}

export interface NextAction {
  command: string;
  kind: string;
}

export interface Node {
  address: string;
  alarms: string[];
  clock_ahead_ms?: number;
  id: number;
  last_applied: number;
  quarantined: string;
  reachable: boolean;
  role: string;
  store_catching_up: boolean;
  store_short_of_room: boolean;
  term: number;
  version: string;
  voter: boolean;
}

export interface NotifyChannel {
  answers_failing_since_unix_ms: number;
  answers_failure: string;
  buttons_ms: number;
  delivered: number;
  delivered_at_unix_ms: number;
  destination: string;
  events: string[];
  everybody: boolean;
  failing_since_unix_ms: number;
  failure: string;
  min_priority: string;
  name: string;
  owner: string;
  personal: boolean;
  projects: string[];
  quiet_hours: string;
  remind_after_ms: number;
  service: string;
  set_aside: SetAsideMessage[];
  set_aside_count: number;
  state: string;
  takes_answers: boolean;
  text: string;
  time_zone: string;
  wake_priority: string;
}

export interface Obstacle {
  kind: ("OBSTACLE_KIND_UNSPECIFIED" | "OBSTACLE_KIND_HOST" | "OBSTACLE_KIND_PROGRAM" | "OBSTACLE_KIND_ISOLATION" | "OBSTACLE_KIND_DOCKER" | "OBSTACLE_KIND_LOGIN");
  next: string;
  secret?: string;
  what: string;
}

export interface Opinion {
  findings: string[];
  problem?: string;
  profile: string;
  rounds: number;
}

export interface Outage {
  deadline_ms: number;
  error: string;
  failures: number;
  retry_at_ms?: number;
  service: ("OUTAGE_SERVICE_UNSPECIFIED" | "OUTAGE_SERVICE_PROVIDER" | "OUTAGE_SERVICE_REGISTRY");
}

export interface OutcomeLine {
  begun: number;
  closed: number;
  group: string[];
  merged: number;
  merged_unedited: number;
  micro_usd: number;
  micro_usd_per_merged?: number;
  opened: number;
  ready: number;
  review_wait_ms?: number;
  reviewed: number;
  stuck: number;
  stuck_causes: StuckCause[];
  time_to_ready_ms?: number;
  tokens: number;
  unreviewed: number;
}

export interface Overlap {
  files: string[];
  more_files: number;
  session: string;
}

export interface OverviewRow {
  active_at_unix_ms: number;
  after: string[];
  attempt_group: string;
  attempt_of: string;
  base?: string;
  builds_on: string[];
  checks: string;
  chosen: boolean;
  cost_micro_usd?: number;
  created_by: string;
  detail: string;
  edited_tests: boolean;
  files_changed: number;
  has_plan: boolean;
  held_by?: BudgetKey;
  host: string;
  id: string;
  is_archived: boolean;
  is_cost_estimated: boolean;
  is_in_inbox: boolean;
  is_queued: boolean;
  live: boolean;
  name: string;
  next: string;
  outcome: string;
  overlaps: Overlap[];
  parent: string;
  priority: number;
  project: string;
  proof: string;
  pull?: Pull;
  reason: string;
  runner: string;
  session: boolean;
  stacked_on?: string;
  stage: string;
  state: string;
  status_reason?: StatusReason;
  target?: string;
  task_title?: string;
  title: string;
  tokens: number;
  turns: number;
  warnings: number;
}

export interface Pool {
  closing: boolean;
  command: string[];
  idle_ms: number;
  join_timeout_ms: number;
  labels: Record<string, string>;
  max: number;
  min: number;
  name: string;
  orders: PoolOrder[];
  slots: number;
  trouble?: PoolTrouble;
  webhook_origin: string;
}

export interface PoolOrder {
  detail: string;
  host: string;
  id: string;
  ordered_at_unix_ms: number;
  state: string;
  trouble?: PoolTrouble;
}

export interface PoolTrouble {
  failures: number;
  output: string;
  problem: string;
  retry_at_unix_ms: number;
}

export interface Preview {
  host?: string;
  instance_id: string;
  is_base: boolean;
  is_unused: boolean;
  log: string;
  message: string;
  next_step: string;
  note?: string;
  port: number;
  project: string;
  runner: string;
  servers: PreviewServer[];
  session_id: string;
  session_name: string;
  started_at_unix_ms: number;
  state: string;
}

export interface PreviewReport {
  failure?: string;
  host?: string;
  is_unused: boolean;
  next_step?: string;
  note?: string;
  port?: number;
  servers: PreviewServer[];
}

export interface PreviewServer {
  host: string;
  name?: string;
  port: number;
  status: number;
}

export interface PreviewSpec {
  base_commit?: string;
  checkpoint: string;
  is_base: boolean;
  person: string;
  secrets: string[];
  source: string;
}

export interface Price {
  cache_read: number;
  cache_write: number;
  cache_write_1h: number;
  input: number;
  output: number;
}

export interface PriceList {
  aliases: Record<string, string>;
  context_windows: Record<string, number>;
  date: string;
  extrapolates: boolean;
  models: Record<string, Price>;
  notices: string[];
  surcharges: Record<string, Surcharges>;
  version: string;
}

export interface Profile {
  description: string;
  name: string;
  options?: ProfileOptions;
  project: string;
  scope: string;
  set_at_unix_ms: number;
  set_by: string;
}

export interface ProfileOptions {
  agent: string;
  checks?: Checks;
  command: string[];
  constraints?: Constraints;
  cpu_milli: number;
  env: EnvVar[];
  image: string;
  instructions: string;
  isolation: ("ISOLATION_UNSPECIFIED" | "ISOLATION_PROCESS" | "ISOLATION_USER" | "ISOLATION_SANDBOX" | "ISOLATION_CONTAINER");
  labels: Record<string, string>;
  max_runtime_ms: number;
  memory_bytes: number;
  model: string;
  priority: number;
  pull_request: boolean;
  token_limit: number;
  unattended: boolean;
}

export interface Project {
  agent: string;
  command: string[];
  created_at_unix_ms: number;
  default_agent: string;
  description: string;
  gathers_evidence: boolean;
  isolation: ("ISOLATION_UNSPECIFIED" | "ISOLATION_PROCESS" | "ISOLATION_USER" | "ISOLATION_SANDBOX" | "ISOLATION_CONTAINER");
  max_runners: number;
  name: string;
  path: string;
  quotas: Quota[];
  repository?: ProjectRepository;
  reserved?: Resources;
  reviewer?: string;
  runners: number;
  sandbox?: SandboxRules;
  tells_overlaps: boolean;
  time_zone: string;
  unsandboxed_tasks: boolean;
  weight: number;
}

export interface ProjectFile {
  description: string;
  is_missing: boolean;
  max_cpu_milli: number;
  max_memory_bytes: number;
  max_runners: number;
  max_tokens: number;
  max_tokens_per_day: number;
  model: string;
}

export interface ProjectRepository {
  branch: string;
  keep_warm: number;
  url: string;
}

export interface ProjectSetup {
  cost_limit_micro_usd: number;
  notes: string[];
  state: string;
  stored?: StoredSetup;
  task?: Session;
  text: string;
}

export interface Proof {
  causes: string[];
  doubts: string;
  level: string;
  text: string;
}

export interface ProviderAccount {
  confirmed_at_unix_ms: number;
  email?: string;
  group_roles?: Roles;
  issuer: string;
  login?: string;
  subject: string;
}

export interface PublishSessionRequest {
  branch?: string;
  description?: string;
  include_commits: boolean;
  include_uncommitted: boolean;
  request_id: string;
  session_id: string;
  title?: string;
}

export interface PublishSessionResponse {
  pull?: Pull;
}

export interface Publishing {
  base: string;
  branch: string;
  merges_base: boolean;
  pull: string;
  pushed: string;
  requester: string;
  settings_branch: string;
  subject: string;
  url: string;
  woken: boolean;
}

export interface Pull {
  base: string;
  began_at_unix_ms?: number;
  branch: string;
  builds_on?: string;
  ci: string;
  cost_micro_usd?: number;
  detail: string;
  id: string;
  issue: number;
  issue_url: string;
  merge_check?: MergeCheck;
  number: number;
  project: string;
  pushed: string;
  review: string;
  session: string;
  state: string;
  title: string;
  updated_at_unix_ms: number;
  url: string;
}

export interface PushedCommits {
  commit: string;
  pack: string;
  since?: string;
  summary: string;
  target_commit?: string;
}

export interface Question {
  answer_text: string;
  answered_at_unix_ms: number;
  answered_by: string;
  answered_through: string;
  asked_at_unix_ms: number;
  choice: string;
  choices: string[];
  closed_because: string;
  hidden: boolean;
  id: string;
  kind: string;
  passed_on: boolean;
  project: string;
  runner: string;
  session: string;
  session_name: string;
  started_by: string;
  state: string;
  takes_text: boolean;
  text: string;
  tool: string;
  truncated: boolean;
}

export interface Quota {
  limit: number;
  name: string;
  scope: string;
  used: number;
}

export interface Ranking {
  by: string;
  notes: string[];
  percent: Record<string, number>;
}

export interface RateLimit {
  account: string;
  model: string;
  seen_ms: number;
  until_ms: number;
  windows: RateWindow[];
}

export interface RateWindow {
  name: string;
  percent_left: number;
  resets_ms: number;
}

export interface ReadInfo {
  applied_index: number;
  incarnation: number;
  stale: boolean;
}

export interface ReadOptions {
  stale: boolean;
}

export interface RemoveChannelRequest {
  name: string;
  owner: string;
  request_id: string;
}

export interface RemoveChannelResponse {
}

export interface RemoveDeviceRequest {
  device: string;
  request_id: string;
}

export interface RemoveDeviceResponse {
}

export interface RemoveHostRequest {
  force: boolean;
  host: string;
  request_id: string;
}

export interface RemoveHostResponse {
  host?: Host;
}

export interface RemoveProjectRequest {
  project: string;
  request_id: string;
}

export interface RemoveProjectResponse {
}

export interface RemoveProviderRequest {
  api: string;
  project: string;
  request_id: string;
}

export interface RemoveProviderResponse {
}

export interface RemoveScheduleRequest {
  request_id: string;
  schedule: string;
}

export interface RemoveScheduleResponse {
}

export interface RemoveUserRequest {
  request_id: string;
  user: string;
}

export interface RemoveUserResponse {
  notes: string[];
}

export interface RepositoryChange {
  branch?: string;
  keep_warm?: number;
  url?: string;
}

export interface Requests {
  AnswerQuestion: AnswerQuestionRequest;
  CreateProject: CreateProjectRequest;
  ExplainRunner: ExplainRunnerRequest;
  GetBill: GetBillRequest;
  GetConversation: GetConversationRequest;
  GetDiff: GetDiffRequest;
  GetOverview: GetOverviewRequest;
  GetQuestion: GetQuestionRequest;
  GetRunner: GetRunnerRequest;
  GetScreen: GetScreenRequest;
  GetSession: GetSessionRequest;
  GetSessionCosts: GetSessionCostsRequest;
  ListTests: ListTestsRequest;
  GetStatus: GetStatusRequest;
  KillRunners: KillRunnersRequest;
  LaunchRunners: LaunchRunnersRequest;
  ListAudit: ListAuditRequest;
  ListBudgets: ListBudgetsRequest;
  ListCodingAgents: ListCodingAgentsRequest;
  ListHosts: ListHostsRequest;
  ListLimits: ListLimitsRequest;
  ListProjects: ListProjectsRequest;
  ListQuestions: ListQuestionsRequest;
  ListSecrets: ListSecretsRequest;
  RestartRunner: RestartRunnerRequest;
  SendInput: SendInputRequest;
  SetSecret: SetSecretRequest;
  SetProvider: SetProviderRequest;
  RemoveProvider: RemoveProviderRequest;
  GetSetup: GetSetupRequest;
  StartSetup: StartSetupRequest;
  StartTask: StartTaskRequest;
  ContinueTask: ContinueTaskRequest;
  ArchiveSession: ArchiveSessionRequest;
  DeleteSession: DeleteSessionRequest;
  GetPrices: GetPricesRequest;
  ListBranches: ListBranchesRequest;
  ListSessions: ListSessionsRequest;
  AcceptTask: AcceptTaskRequest;
  ChooseAttempt: ChooseAttemptRequest;
  GetOutcomes: GetOutcomesRequest;
  ListAttempts: ListAttemptsRequest;
  ListForges: ListForgesRequest;
  ListMessages: ListMessagesRequest;
  ListProfiles: ListProfilesRequest;
  PublishSession: PublishSessionRequest;
  WithdrawMessage: WithdrawMessageRequest;
  AddChannel: AddChannelRequest;
  ListChannels: ListChannelsRequest;
  ListDevices: ListDevicesRequest;
  ListUsers: ListUsersRequest;
  RemoveChannel: RemoveChannelRequest;
  RemoveDevice: RemoveDeviceRequest;
  TestChannel: TestChannelRequest;
  UseStore: StoreRequest;
  ClearEnvironments: ClearEnvironmentsRequest;
  ListEnvironments: ListEnvironmentsRequest;
  ListPools: ListPoolsRequest;
  ListPreviews: ListPreviewsRequest;
  ListPulls: ListPullsRequest;
  ListSchedules: ListSchedulesRequest;
  RemoveSchedule: RemoveScheduleRequest;
  ResolveLaunch: ResolveLaunchRequest;
  UpdateProject: UpdateProjectRequest;
  ListDestinations: ListDestinationsRequest;
  SetBudget: SetBudgetRequest;
  ResetBudget: ResetBudgetRequest;
  SetQuota: SetQuotaRequest;
  SetHostCordon: SetHostCordonRequest;
  DrainHost: DrainHostRequest;
  DeclareHostDead: DeclareHostDeadRequest;
  RemoveHost: RemoveHostRequest;
  CreateToken: CreateTokenRequest;
  SetRoles: SetRolesRequest;
  RemoveUser: RemoveUserRequest;
  RemoveProject: RemoveProjectRequest;
  ConnectForge: ConnectForgeRequest;
  DisconnectForge: DisconnectForgeRequest;
  SetRunnerPause: SetRunnerPauseRequest;
  ListTokens: ListTokensRequest;
  RevokeToken: RevokeTokenRequest;
}

export interface ResetBudgetRequest {
  period: string;
  remove: boolean;
  request_id: string;
  scope: string;
  unit: string;
}

export interface ResolveLaunchRequest {
  agent: string;
  command: string[];
  host: string;
  isolation: ("ISOLATION_UNSPECIFIED" | "ISOLATION_PROCESS" | "ISOLATION_USER" | "ISOLATION_SANDBOX" | "ISOLATION_CONTAINER");
  profile: string;
  project: string;
  retry_of?: string;
  unattended?: boolean;
  variables: string[];
}

export interface ResolveLaunchResponse {
  agent: string;
  command: string[];
  endpoint?: string;
  has_providers: boolean;
  inherited: string[];
  isolation: ("ISOLATION_UNSPECIFIED" | "ISOLATION_PROCESS" | "ISOLATION_USER" | "ISOLATION_SANDBOX" | "ISOLATION_CONTAINER");
  notes: string[];
  obstacles: Obstacle[];
  sees_host_login: boolean;
  unattended: boolean;
}

export interface ResourceUse {
  total: number;
  used: number;
}

export interface Resources {
  cpu_milli: number;
  memory_bytes: number;
  runners: number;
  slots: number;
}

export interface RestartRunnerRequest {
  request_id: string;
  runner: string;
}

export interface RestartRunnerResponse {
  runner?: Runner;
}

export interface ResumeChoices {
  cost_limit_micro_usd?: number;
  fresh: boolean;
  model?: string;
}

export interface RevokeTokenRequest {
  request_id: string;
  token_id: string;
}

export interface RevokeTokenResponse {
  token?: TokenInfo;
}

export interface Roles {
  global: string;
  projects: Record<string, string>;
}

export interface Runner {
  activity: string;
  activity_detail: string;
  created_at_unix_ms: number;
  created_by: string;
  earlier_starts: LastStart[];
  ended_at_unix_ms: number;
  epoch?: Epoch;
  exit?: Exit;
  fence: string;
  fence_weak: boolean;
  hold_ms: number;
  host: string;
  id: string;
  last_start?: LastStart;
  name: string;
  not_before_unix_ms: number;
  on_disconnect: ("ON_DISCONNECT_UNSPECIFIED" | "ON_DISCONNECT_KEEP" | "ON_DISCONNECT_STOP");
  outcome: string;
  pid: number;
  project: string;
  proof: string;
  reason: string;
  restart_attempts: number;
  restart_limit: number;
  restarts: number;
  rev: number;
  share?: Resources;
  spec?: RunnerSpec;
  started_at_unix_ms: number;
  state: ("RUNNER_STATE_UNSPECIFIED" | "RUNNER_STATE_PENDING" | "RUNNER_STATE_STARTING" | "RUNNER_STATE_RUNNING" | "RUNNER_STATE_PAUSED" | "RUNNER_STATE_STOPPING" | "RUNNER_STATE_TERMINATED" | "RUNNER_STATE_FAILED" | "RUNNER_STATE_LOST");
  state_under_lost: ("RUNNER_STATE_UNSPECIFIED" | "RUNNER_STATE_PENDING" | "RUNNER_STATE_STARTING" | "RUNNER_STATE_RUNNING" | "RUNNER_STATE_PAUSED" | "RUNNER_STATE_STOPPING" | "RUNNER_STATE_TERMINATED" | "RUNNER_STATE_FAILED" | "RUNNER_STATE_LOST");
}

export interface RunnerSpec {
  cols: number;
  command: string[];
  constraints?: Constraints;
  cpu_milli: number;
  env: EnvVar[];
  file?: ProjectFile;
  god: string;
  hold_ms: number;
  host: string;
  image: string;
  isolation: ("ISOLATION_UNSPECIFIED" | "ISOLATION_PROCESS" | "ISOLATION_USER" | "ISOLATION_SANDBOX" | "ISOLATION_CONTAINER");
  labels: Record<string, string>;
  max_runtime_ms: number;
  memory_bytes: number;
  no_stdin: boolean;
  on_disconnect: ("ON_DISCONNECT_UNSPECIFIED" | "ON_DISCONNECT_KEEP" | "ON_DISCONNECT_STOP");
  priority: number;
  restart: ("RESTART_POLICY_UNSPECIFIED" | "RESTART_POLICY_NEVER" | "RESTART_POLICY_ON_FAILURE" | "RESTART_POLICY_ALWAYS");
  rows: number;
  session?: SessionSpec;
  slots: number;
  together: boolean;
  token_limit: number;
  tty: boolean;
  unattended: boolean;
  workdir: string;
}

export interface SandboxChange {
  allow: string[];
  disallow: string[];
  image?: string;
  network?: string;
}

export interface SandboxRules {
  allowed: string[];
  image: string;
  network: string;
}

export interface Schedule {
  command: string[];
  count: number;
  created_by: string;
  cron: string;
  id: string;
  next_at_unix_ms: number;
  project: string;
  skipped: string;
  tasks: number;
  time_zone: string;
}

export interface Secret {
  name: string;
  plain_value?: string;
  project: string;
  set_at_unix_ms: number;
}

export interface SendInputRequest {
  data: string;
  request_id: string;
  runner: string;
  steal: boolean;
}

export interface SendInputResponse {
  stored: boolean;
  taken?: number;
  unfinished: boolean;
}

export interface Session {
  active_at_unix_ms: number;
  after: string[];
  ancestors: string[];
  attempt_of: string;
  awaited_setup?: string;
  change?: SessionChange;
  chosen: boolean;
  cost_limit_micro_usd?: number;
  cost_micro_usd?: number;
  created_at_unix_ms: number;
  created_by: string;
  earlier_pulls: Pull[];
  excerpt: string;
  has_weak_fence: boolean;
  host: string;
  id: string;
  is_archived: boolean;
  is_extrapolated: boolean;
  is_unpriced: boolean;
  left_behind: string[];
  live: boolean;
  name: string;
  next: NextAction[];
  overlaps: Overlap[];
  parent_runner: string;
  preview?: SessionPreview;
  project: string;
  publishes_if_chosen: boolean;
  pull?: Pull;
  request?: string;
  result?: TaskResult;
  runner: string;
  spec?: RunnerSpec;
  stage: string;
  state: string;
  status_reason?: StatusReason;
  summary?: SessionSummary;
  unsaved_on: string;
  wait?: string;
  waiting_messages: number;
  waits_for: string[];
  was_asked_to_plan: boolean;
  withheld: string;
}

export interface SessionChange {
  base?: string;
  branch?: string;
  check_runs: CheckRun[];
  checks: string;
  commands?: string;
  description?: string;
  description_is_cut: boolean;
  has_gap: boolean;
  has_unmerged_work: boolean;
  is_accepted: boolean;
  pull_base?: string;
  report?: CheckReport;
  title?: string;
  tree: string;
  warnings: Warning[];
}

export interface SessionOrigin {
  epoch: number;
  offset: number;
  scope: string;
  turn?: number;
}

export interface SessionPreview {
  base_url: string;
  url: string;
}

export interface SessionRepository {
  base_branch: string;
  branch: string;
  url: string;
}

export interface SessionSpec {
  action?: ChangeAction;
  agent: string;
  approves_plan?: string;
  chat: boolean;
  checks?: Checks;
  cost_limit?: CostLimit;
  guarded: boolean;
  has_default_hold: boolean;
  has_personal_sandbox: boolean;
  home: string;
  id: string;
  includes_commits: boolean;
  inputs: string;
  instructions: string;
  is_fresh: boolean;
  message: string;
  mode: string;
  needs_check_port: boolean;
  needs_services: boolean;
  needs_test_reports: boolean;
  origin?: SessionOrigin;
  plan: boolean;
  preview?: PreviewSpec;
  profile: string;
  program: string;
  prompt: string;
  publishing?: Publishing;
  repository?: SessionRepository;
  setup?: SetupOrder;
  target?: string;
  task_if_checked: boolean;
  threads: string;
  uses_setup: boolean;
  waits_for_busy_host: boolean;
  workspace: ("WORKSPACE_UNSPECIFIED" | "WORKSPACE_PATH" | "WORKSPACE_WORKTREE" | "WORKSPACE_SCRATCH");
}

export interface SessionStart {
  cost_limit?: number;
  has_preview: boolean;
  inputs: string;
  notes: string[];
  phases: StartPhase[];
  preview?: PreviewReport;
  shortfalls: string[];
  tools: string[];
  waits_for: string;
}

export interface SessionSummary {
  activity: string;
  apart: boolean;
  attached: boolean;
  cache_tokens: number;
  change?: SessionChange;
  checkpoint: string;
  checkpoint_at_ms: number;
  checkpoint_bytes: number;
  checkpoint_turn: number;
  checks?: CheckReport;
  closed: boolean;
  detail: string;
  files_changed: number;
  input_tokens: number;
  last_sentence: string;
  left_out: string[];
  missing: string;
  model: string;
  outage?: Outage;
  output_tokens: number;
  own_id: string;
  port: number;
  problem: string;
  report?: TaskReport;
  setup_origin?: SetupOrigin;
  start?: SessionStart;
  steps: number;
  takes_messages: boolean;
  task: boolean;
  title: string;
  tree: string;
  turns: number;
  until_ms: number;
  withheld: number;
}

export interface SetAsideMessage {
  answer: string;
  at_unix_ms: number;
  event: string;
  title: string;
}

export interface SetBudgetRequest {
  action: string;
  amount: number;
  period: string;
  request_id: string;
  scope: string;
  time_zone: string;
  unit: string;
}

export interface SetHostCordonRequest {
  cordoned: boolean;
  host: string;
  request_id: string;
}

export interface SetHostCordonResponse {
  host?: Host;
}

export interface SetProviderRequest {
  api: string;
  bearer: boolean;
  host?: string;
  key?: string;
  model?: string;
  project: string;
  request_id: string;
  skip_test: boolean;
  url?: string;
}

export interface SetProviderResponse {
  context_window?: number;
  estimated_from?: string;
  is_unpriced: boolean;
  tested_on?: string;
  url: string;
  warnings: string[];
}

export interface SetQuotaRequest {
  amount: number;
  max_runners: number;
  project: string;
  quota: string;
  request_id: string;
}

export interface SetQuotaResponse {
  project?: Project;
}

export interface SetRolesRequest {
  keeps_others: boolean;
  projects: string[];
  request_id: string;
  role: string;
  user: string;
}

export interface SetRolesResponse {
  notes: string[];
  user?: User;
}

export interface SetRunnerPauseRequest {
  paused: boolean;
  request_id: string;
  runner: string;
}

export interface SetRunnerPauseResponse {
  runner?: Runner;
}

export interface SetSecretRequest {
  name: string;
  plain: boolean;
  project: string;
  request_id: string;
  value?: string;
}

export interface SetSecretResponse {
  withheld: WithheldKey[];
}

export interface SetupOrder {
  failing_tests: ("FAILING_TESTS_UNSPECIFIED" | "FAILING_TESTS_REFUSE" | "FAILING_TESTS_RECORD");
  is_automatic: boolean;
  repair: ("SETUP_REPAIR_UNSPECIFIED" | "SETUP_REPAIR_NEVER" | "SETUP_REPAIR_ALWAYS");
  waive: string[];
  workspace_lines: string[];
}

export interface SetupOrigin {
  branch: string;
  commit: string;
  has_uncommitted_sources: boolean;
  kind: string;
  outdated: string[];
  sources: string;
}

export interface SetupReport {
  by_agent: boolean;
  changes_file: boolean;
  failed_tests: string[];
  failure: string;
  files: Record<string, string>;
  had_committed_file: boolean;
  has_tests: boolean;
  notes: string[];
  open_gates: string[];
  output: string;
  refused: string[];
  text: string;
}

export interface StartPhase {
  ms: number;
  name: string;
}

export interface StartSetupRequest {
  agent: string;
  cost_limit_micro_usd?: number;
  god: string;
  home: string;
  host: string;
  isolation: ("ISOLATION_UNSPECIFIED" | "ISOLATION_PROCESS" | "ISOLATION_USER" | "ISOLATION_SANDBOX" | "ISOLATION_CONTAINER");
  model: string;
  order?: SetupOrder;
  project: string;
  request_id: string;
  upload?: Upload;
}

export interface StartSetupResponse {
  is_joined: boolean;
  notes: string[];
  task?: Session;
}

export interface StartTaskRequest {
  after: string[];
  agent: string;
  attempts: AttemptChoices[];
  branch: string;
  chat_if_unchecked: boolean;
  checks?: Checks;
  choose: string;
  command: string[];
  cost_limit?: CostLimit;
  god: string;
  home: string;
  host: string;
  include_commits: boolean;
  include_uncommitted: boolean;
  isolation: ("ISOLATION_UNSPECIFIED" | "ISOLATION_PROCESS" | "ISOLATION_USER" | "ISOLATION_SANDBOX" | "ISOLATION_CONTAINER");
  max_runtime_ms: number;
  model: string;
  name: string;
  no_queue: boolean;
  plan: boolean;
  profile: string;
  project: string;
  prompt: string;
  pull_request: boolean;
  request_id: string;
  retry_of?: string;
  token_limit: number;
  unattended?: boolean;
  upload?: Upload;
  workspace: ("WORKSPACE_UNSPECIFIED" | "WORKSPACE_PATH" | "WORKSPACE_WORKTREE" | "WORKSPACE_SCRATCH");
}

export interface StartTaskResponse {
  notes: string[];
  queued_reason: string;
  tasks: Session[];
}

export interface StatusReason {
  kind: string;
  text: string;
}

export interface StoreKey {
  epoch: number;
  file: string;
  scope: string;
}

export interface StoreRequest {
  append?: string;
  discard?: boolean;
  following: number;
  key?: StoreKey;
  list?: boolean;
  offset: number;
  read?: number;
  total: number;
}

export interface StoreResponse {
  data: string;
  length: number;
  streams: StoreStream[];
}

export interface StoreStream {
  epoch: number;
  file: string;
  length: number;
}

export interface StoredSetup {
  files: Record<string, string>;
  text: string;
}

export interface StuckCause {
  cause: string;
  count: number;
}

export interface Surcharges {
  long_above: number;
  long_input: number;
  long_output: number;
  tiers: Record<string, number>;
  web_search: number;
}

export interface TaskReport {
  added_tests: number;
  answer: string;
  answer_is_cut: boolean;
  assessment?: Assessment;
  by_products: number;
  cause?: string;
  denied: string[];
  discarded: string[];
  edited_tests: string[];
  elsewhere: string[];
  ignored: string[];
  interruptions: string[];
  later_replies: string[];
  left_running: string[];
  problem?: string;
  rewritten: string[];
  setup?: SetupReport;
  setup_edits: string[];
  setup_failure: string[];
  steps: string[];
  was_blocked: boolean;
  withheld_from_start: number;
}

export interface TaskResult {
  accepted_at_unix_ms: number;
  accepted_because: string;
  accepted_by: string;
  checked_checkpoint: string;
  checkpoint: string;
  checks?: CheckReport;
  no_evidence?: string;
  outcome: string;
  plan?: string;
  proof?: Proof;
  reason: string;
  remarks: string[];
  report?: TaskReport;
  succeeded: boolean;
}

export interface TestChannelRequest {
  message: string;
  name: string;
  priority: string;
}

export interface TestChannelResponse {
  failure: string;
}

export interface TestResult {
  check: string;
  message?: string;
  name: string;
  status: string;
  verdict?: string;
}

export interface TestSummary {
  check: string;
  doubt?: string;
  failed: number;
  passed: number;
  skipped: number;
  text: string;
  verdicts: Record<string, number>;
}

export interface TokenInfo {
  created_at_unix_ms: number;
  created_by: string;
  expires_at_unix_ms: number;
  id: string;
  labels: Record<string, string>;
  role: ("ROLE_UNSPECIFIED" | "ROLE_NODE" | "ROLE_HOST" | "ROLE_USER" | "ROLE_API");
  roles?: Roles;
  state: string;
  used_by: string;
  uses?: number;
  uses_taken: number;
}

export interface UncommittedWork {
  files: number;
  paths: string[];
}

export interface UntestedLines {
  first: number;
  last: number;
  path: string;
}

export interface UpdateProjectRequest {
  agent: string;
  command: string[];
  gathers_evidence?: boolean;
  isolation: ("ISOLATION_UNSPECIFIED" | "ISOLATION_PROCESS" | "ISOLATION_USER" | "ISOLATION_SANDBOX" | "ISOLATION_CONTAINER");
  path?: string;
  project: string;
  repository?: RepositoryChange;
  request_id: string;
  reviewer?: string;
  sandbox?: SandboxChange;
  sets_command: boolean;
  tells_overlaps?: boolean;
  time_zone?: string;
  unsandboxed_tasks?: boolean;
  weight?: number;
}

export interface UpdateProjectResponse {
  project?: Project;
}

export interface Upload {
  file?: ProjectFile;
  inputs: string;
  origin?: SessionOrigin;
  workdir: string;
}

export interface UploadedBranch {
  branch: string;
  commit: string;
  pack: string;
}

export interface Usage {
  cache_read: number;
  cache_write: number;
  input: number;
  micro_usd: number;
  output: number;
  requests: number;
}

export interface User {
  account?: ProviderAccount;
  created_at_unix_ms: number;
  name: string;
  roles?: Roles;
  suspension?: string;
}

export interface WaitingMessage {
  bytes: number;
  id: string;
  sender: string;
  sent_at_unix_ms: number;
  state: string;
  text: string;
}

export interface WaitingTask {
  has_plan: boolean;
  next?: NextAction;
  project: string;
  reason: string;
  session: string;
  session_name: string;
}

export interface WarmProblem {
  host: string;
  problem: string;
  project: string;
}

export interface Warning {
  id: string;
  kind: string;
  text: string;
}

export interface WindowSize {
  cols: number;
  rows: number;
}

export interface WithdrawMessageRequest {
  message_id: string;
  request_id: string;
  session_id: string;
}

export interface WithdrawMessageResponse {
}

export interface WithheldKey {
  note: string;
  url: string;
}
