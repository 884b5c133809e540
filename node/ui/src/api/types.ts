// The messages of the API, as far as the page reads them. The .proto files describe each field.

export interface Row {
  id: string;
  session: boolean;
  runner: string;
  name: string;
  project: string;
  state: string;
  host: string;
  title: string;
  detail: string;
  created_by: string;
  active_at_unix_ms: number;
  live: boolean;
  priority: number;
  turns: number;
  files_changed: number;
  tokens: number;
}

export interface Overview {
  rows: Row[];
  removed: string[];
  cursor: string;
  reset: boolean;
  more: boolean;
  topics: string[];
  age_ms: number;
  time_unix_ms: number;
}

export interface Question {
  id: string;
  session: string;
  session_name: string;
  project: string;
  kind: string;
  tool: string;
  text: string;
  truncated: boolean;
  choices: string[];
  takes_text: boolean;
  state: string;
  choice: string;
  answer_text: string;
  answered_by: string;
  answered_through: string;
  closed_because: string;
  asked_at_unix_ms: number;
  answered_at_unix_ms: number;
}

export interface Spec {
  command: string[];
  workdir: string;
  tty: boolean;
  priority: number;
  session?: { id: string; agent: string; chat: boolean };
}

export interface Session {
  id: string;
  spec: Spec;
  summary: {
    own_id: string;
    model: string;
    input_tokens: number;
    output_tokens: number;
    cache_tokens: number;
    tree: string;
    problem: string;
    task: boolean;
  };
}

export interface Runner {
  id: string;
  /** Empty while it waits to start. */
  host: string;
  spec: Spec;
  created_at_unix_ms: number;
  restarts: number;
}

export interface EventId {
  incarnation: number;
  index: number;
  ordinal: number;
}

export interface Host {
  id: string;
  name: string;
  state: string;
  labels: Record<string, string>;
  slots: number;
  slots_used: number;
  cordoned: boolean;
  draining: boolean;
  memory_pressure: boolean;
  cpu_milli: number;
  memory_bytes: number;
  features: string[];
  taints: string[];
}

export interface CodingAgent {
  agent: string;
  label: string;
  command: string[];
  logins: string[];
}

export interface Project {
  default_agent: string;
  name: string;
  path: string;
  command: string[];
  agent: string;
}

export interface Budget {
  scope: string;
  period: string;
  unit: string;
  amount: number;
  action: string;
  since_unix_ms: number;
  until_unix_ms: number;
  spent: number;
  exhausted: boolean;
}

export interface Usage {
  requests: number;
  input: number;
  output: number;
  cache_read: number;
  cache_write: number;
  micro_usd: number;
}

export interface BillLine {
  group: string[];
  subscription: boolean;
  usage: Usage;
  unpriced_tokens: number;
}

export interface Message {
  turn: number;
  role: string;
  text: string;
  truncated: boolean;
}

export interface AuditEntry {
  id: EventId;
  time_unix_ms: number;
  actor: string;
  verb: string;
  project: string;
  arguments: string;
  outcome: string;
}

export interface Size {
  rows: number;
  cols: number;
}

export interface Me {
  name: string;
  roles: { global: string; projects: Record<string, string> };
}

/** What each method answers. */
export interface Answers {
  AnswerQuestion: { question: Question };
  CreateProject: { project: Project };
  ExplainRunner: {
    summary: string;
    advice: string;
    queue_position: number;
    hosts: { host: string; feasible: boolean; reasons: string[] }[];
  };
  GetBill: { lines: BillLine[]; unpriced_models: string[]; incomplete: boolean };
  GetConversation: { messages: Message[]; cursor: string; reset: boolean; more: boolean };
  GetDiff: {
    patch: string;
    truncated: boolean;
    files: { path: string; kind: string }[];
    files_changed: number;
    stored_at_unix_ms: number;
    notes: string[];
  };
  GetOverview: Overview;
  GetQuestion: { question: Question; full_text: string; problem: string };
  GetRunner: {
    runner: Runner;
    events: { time_unix_ms: number; type: string; host: string; reason: string; actor: string }[];
  };
  GetScreen: { rows: string[]; size?: Size; cursor_row: number; cursor_col: number };
  GetSession: { session: Session };
  GetSessionCosts: { lines: BillLine[] };
  GetStatus: {
    cluster_id: string;
    answered_by: number;
    quorum: boolean;
    alarms: string[];
    version: string;
    history: string;
    projects: number;
    hosts: Host[];
    maintenance_until_unix_ms: number;
    nodes: {
      id: number;
      address: string;
      role: string;
      term: number;
      last_applied: number;
      reachable: boolean;
      version: string;
      voter: boolean;
      quarantined: string;
    }[];
  };
  KillRunners: unknown;
  LaunchRunners: { runners: Runner[]; notes: string[] };
  ListAudit: { entries: AuditEntry[]; previous?: EventId; note: string };
  ListBudgets: { budgets: Budget[] };
  ListCodingAgents: { agents: CodingAgent[] };
  ListHosts: { hosts: Host[] };
  ListLimits: {
    accounts: {
      name: string;
      limits: { model: string; until_ms: number; windows: { name: string; percent_left: number }[] }[];
    }[];
  };
  ListProjects: { projects: Project[] };
  ListQuestions: { questions: Question[] };
  ListSecrets: { secrets: { name: string }[] };
  RestartRunner: unknown;
  SendInput: unknown;
  SetSecret: unknown;
}
