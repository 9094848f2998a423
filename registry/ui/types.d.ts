// The types that the modules in static/ share, and the parts of the HTTP API that they read.

type Child = Node | string | number | false | null | undefined | Child[];
type Query = Record<string, string | number | boolean | string[] | null | undefined>;
type Tone = "good" | "warn" | "bad" | "info" | "plain";

/** A view gets the variable parts of its path, and a signal that ends when the user leaves it. */
type View = (signal: AbortSignal, ...parts: string[]) => Child;

/** A read of the HTTP API that a view follows. */
interface Source<T> {
  path: string;
  query?: Query;
  /** For a route without blocking queries: the seconds between reads. */
  poll?: number;
  /** The value that a 404 stands for. */
  missing?: T;
  /** The value to go on with if the read fails: the view works without it. */
  fallback?: T;
  /** The view begins with `fallback`, and does not wait for the read. */
  background?: boolean;
  /** For a value that takes several reads; `path` then only identifies it. */
  load?: (signal: AbortSignal) => Promise<T>;
  /** Keep integers above 2^53 exact, for values that are written back. */
  exact?: boolean;
  /** The permission that the read needs, for the message when it is denied. */
  needs: string;
}

/** The message and the error code of a failed read. */
interface Unavailable {
  unavailable: string;
  code: string;
}

interface Column<T> {
  name: string;
  cell: (row: T) => Child;
  sort?: (row: T) => string | number;
  numeric?: boolean;
}

interface Settings {
  root: string;
  api: string;
  datacenter: string;
  domain: string;
  aclEnabled: boolean;
  defaultAllow: boolean;
  dashboard: string;
}

interface JSON {
  rawJSON(text: string): unknown;
  isRawJSON(value: unknown): boolean;
  parse(text: string, reviver: (key: string, value: unknown, context: { source: string }) => unknown): unknown;
}

// -- catalog

type Meta = Record<string, string> | null;

interface ServiceSummary {
  Name: string;
  Kind?: string;
  Tags: string[] | null;
  InstanceCount: number;
  Nodes: string[] | null;
  ProxyFor?: string[];
  JobCount?: number;
  ExternalSources?: string[] | null;
  Unhealthy?: { Node: string; ID: string; Status: string }[];
  ChecksPassing: number;
  ChecksWarning: number;
  ChecksCritical: number;
}

interface Check {
  CheckID: string;
  Name: string;
  Status: string;
  Notes: string;
  Output: string;
  ServiceID: string;
  Type: string;
}

interface Upstream {
  DestinationType: string;
  DestinationName: string;
  Datacenter: string;
  LocalBindPort: number;
}

interface Service {
  ID: string;
  Service: string;
  Kind?: string;
  Tags: string[] | null;
  Address: string;
  Port: number;
  SocketPath?: string;
  Meta: Meta;
  Proxy?: {
    DestinationServiceID?: string;
    Upstreams?: Upstream[];
  };
}

interface CatalogNode {
  ID: string;
  Node: string;
  Address: string;
  Meta: Meta;
}

interface NodeDump extends CatalogNode {
  Services: Service[] | null;
  Checks: Check[] | null;
}

interface Instance {
  Node: CatalogNode;
  Service: Service;
  Checks: Check[];
}

interface Maintenance {
  KeptBy: "cluster" | "agent";
  Scope: "node" | "instance" | "service";
  Node: string;
  ServiceID: string;
  ServiceName: string;
  Reason: string;
  Author: string;
  StartedAt: string;
  EndsAt: string;
  AbsentSince: string;
}

interface Session {
  ID: string;
  Name: string;
  Node: string;
  LockDelay: number;
  TTL: string;
  Behavior: string;
}

interface DNSExplanation {
  Rcode: string;
  Reason: string;
  Notes: string[];
  TTL: number | null;
  Truncated: boolean;
  Answers: string[];
  Considered: {
    Node: string;
    ServiceID: string;
    Service: string;
    Address: string;
    Port: number;
    Status: string;
    Answered: boolean;
    Reason?: string;
  }[];
}

// -- key/value

interface KVEntry {
  Key: string;
  Value: string | null;
  /** An unsigned 64-bit integer: a number, or raw JSON. */
  Flags: unknown;
  Session?: string;
  ModifyIndex: number;
}

interface KeySearch {
  Matches: { Key: string; Excerpt: string }[];
  Next: string;
}

// -- mesh

interface HeaderMatch {
  Name: string;
  Present?: boolean;
  Exact?: string;
  Prefix?: string;
  Suffix?: string;
  Contains?: string;
  Regex?: string;
  Invert?: boolean;
}

interface HTTPMatch {
  PathExact?: string;
  PathPrefix?: string;
  PathRegex?: string;
  Methods?: string[];
  Header?: HeaderMatch[];
  QueryParam?: HeaderMatch[];
}

interface Permission {
  Action: string;
  HTTP?: HTTPMatch;
  JWT?: object;
}

interface Intention {
  ID: string;
  SourceName: string;
  DestinationName: string;
  Description: string;
  Action: string;
  Permissions?: Permission[];
  Precedence: number;
  Meta: Meta;
  UpdatedAt: string;
}

interface IntentionSource {
  Name: string;
  Namespace?: string;
  Peer?: string;
  Action?: string;
  Description?: string;
  Permissions?: Permission[];
  LegacyMeta?: Meta;
}

interface ConfigEntry {
  Kind: string;
  Name: string;
  CreateIndex?: number;
  ModifyIndex?: number;
  Sources?: IntentionSource[];
  Meta?: Meta;
  DefaultSubset?: string;
  Splits?: { Weight?: number; Service?: string; ServiceSubset?: string }[];
}

interface IntentionExplanation {
  Allowed: boolean;
  Reason: string;
  Label?: string;
  Considered: { Rule: Intention; Applies: boolean; Decides: boolean }[];
}

interface Plan {
  Judged: number;
  UnknownAdded?: string[];
  Changes: {
    Effect: string;
    Source: string;
    Destination: string;
    Protocol: string;
    Method?: string;
    Path?: string;
    Count: number;
    Open?: number;
    LastSeen: number;
  }[];
  Declared?: { Effect: string; Source: string; Destination: string; Gateway?: boolean; BlocksStart?: boolean }[];
  Unseen?: string[];
}

interface ChainNode {
  Type: string;
  Name: string;
  Routes?: { Definition: { Match?: { HTTP?: HTTPMatch }; Destination?: object }; NextNode: string }[];
  Splits?: { Weight?: number; Definition?: object; NextNode: string }[];
  Resolver?: { Default?: boolean; ConnectTimeout: string; Target: string; Failover?: { Targets: string[] } };
}

interface Chain {
  Protocol: string;
  StartNode: string;
  Nodes: Record<string, ChainNode>;
  Targets: Record<string, Target>;
}

interface Target {
  ID: string;
  Service: string;
  ServiceSubset?: string;
  Datacenter: string;
  External?: boolean;
  Subset: { Filter?: string; OnlyPassing?: boolean };
}

interface Figures {
  Protocol: string;
  Requests: number;
  Failures: number;
  Open?: number;
  Rate: number;
  SuccessRate: number | null;
  P50: number | null;
  P95: number | null;
  P99: number | null;
  /** Set if no more than this is known; null has no bound. */
  P50Range?: [number, number | null];
  P95Range?: [number, number | null];
  P99Range?: [number, number | null];
}

interface Edge extends Figures {
  Source: string;
  Destination: string;
  Denied: number;
  ByteRate?: number;
  Recovered?: boolean;
}

interface ProtocolStatus {
  Service: string;
  Declared?: string;
  Problem?: string;
  Message?: string;
  Fix?: string;
}

interface PathRow extends Omit<Figures, "Protocol"> {
  Method: string;
  Path: string;
  ClientErrors: number;
  LastFailure?: string;
}

interface PathTraffic {
  Note?: string;
  Rows: PathRow[];
}

interface BreakdownRow extends Figures {
  Subset: string;
  Route: string;
  OpenBy?: { Source?: string; Redirected?: boolean; Open: number }[];
  Datacenter: string;
  ClientErrors: number;
}

interface Breakdown {
  Window: number;
  Truncated: boolean;
  Uncounted: number;
  Rows: BreakdownRow[];
}

interface Traffic {
  Window: number;
  Truncated: boolean;
  Edges: Edge[];
  /** Whether ACLs hid some edges. */
  isFiltered?: boolean;
  Protocols?: ProtocolStatus[];
}

interface TrafficFigures {
  Recovered?: boolean;
  Subset?: string;
  Datacenter?: string;
  Protocol: string;
  Requests: number;
  Failures: number;
  Denied: number;
  Rate: number;
  SuccessRate: number | null;
  P95: number | null;
  UsualP95: number | null;
}

interface ServiceFigures {
  Service: string;
  Inbound?: TrafficFigures;
  Outbound?: TrafficFigures;
  Subsets?: TrafficFigures[];
  Open?: number;
}

interface ServiceTraffic {
  Window: number;
  Truncated: boolean;
  Services: ServiceFigures[];
  Protocols?: ProtocolStatus[];
}

interface TrafficSeries {
  Subset?: string;
  Datacenter?: string;
  Protocol: string;
  Rate: number[];
  SuccessRate: (number | null)[];
  P95: (number | null)[];
}

interface ConfigChange {
  Time: number;
  Kind: string;
  Name: string;
  Action: string;
  Weights?: Record<string, number>;
  ByRollout?: boolean;
}

interface Rollout {
  Start: number;
  End: number | null;
  Old: string;
  New: string;
  Outcome: "unfinished" | "released" | "rolled-back" | "undo";
}

interface TrafficHistory {
  End: number;
  Step: number;
  Steps: number;
  Truncated: boolean;
  Inbound?: TrafficSeries;
  Outbound?: TrafficSeries;
  Subsets?: TrafficSeries[];
  Changes?: ConfigChange[];
  Versions?: Record<string, string>;
  Rollouts?: Rollout[];
}

interface Flow {
  Source: string;
  Destination: string;
  Method?: string;
  Path?: string;
  Rule?: string;
  LastSeen: number;
}

interface ProxyReport {
  Node: string;
  ProxyID: string;
  Service: string;
  DataPlane: string;
  Version: string;
  Unsupported: string[];
  Rejected: string[];
  CertificateExpiry: number;
}

interface Roots {
  TrustDomain: string;
  Roots:
    | {
        ID: string;
        Name: string;
        Active: boolean;
        NotBefore: string;
        NotAfter: string;
        RootCert: string;
        IntermediateCerts: string[] | null;
        PrivateKeyType: string;
        PrivateKeyBits: number;
      }[]
    | null;
}

// -- history

interface Revision {
  Index: number;
  Time: string;
  Accessor: string;
  Action: string;
  Purged?: boolean;
  KV?: KVEntry;
  Entry?: ConfigEntry;
}

interface RollbackPlan {
  To: number;
  Changes: { Key: string; Current: KVEntry | null; Restored: KVEntry | null; Purged?: boolean; Locked?: boolean }[];
}

interface KeyEvent {
  Index: number;
  Time: string;
  Accessor: string;
  Key: string;
  Action: string;
  PreviousIndex: number;
}

interface KeyEvents {
  Changes: KeyEvent[];
  Next: string;
  CompleteAfter: number;
}

interface StatusChange {
  Time: string;
  Node: string;
  CheckID: string;
  ServiceID: string;
  Previous: string;
  Status: string;
  Output: string;
}

interface AuditRecord {
  Seq: number;
  Index: number;
  Time: string;
  Accessor: string;
  TokenDescription?: string;
  Address: string;
  Operation: string;
  Objects: string[];
  Outcome: string;
}

// -- operations

interface Server {
  ID: string;
  Name: string;
  Address: string;
  NodeStatus: string;
  Version: string;
  LastContact: string;
  LastTerm: number;
  LastIndex: number;
  Healthy: boolean;
  StableSince: string;
  Status: string;
}

interface AutopilotState {
  Healthy: boolean;
  FailureTolerance: number;
  Leader: string;
  Servers: Record<string, Server>;
}

interface AutopilotSettings {
  CleanupDeadServers: boolean;
  LastContactThreshold: string;
  MaxTrailingLogs: number;
  MinQuorum: number;
  ServerStabilizationTime: string;
}

interface Member {
  Name: string;
  Addr: string;
  Status: number;
  Tags: Record<string, string>;
}

interface StreamReport {
  Name: string;
  State: string;
  Index: number;
  LagSeconds: number;
  LastSuccess: number;
  LastErrorMessage: string;
}

interface DatacenterStatus {
  Datacenter: string;
  Status: string;
  PrimaryDatacenter: string;
  TrustDomain: string;
  Streams: StreamReport[] | null;
  Error: string;
}

interface DoctorCheck {
  Code: string;
  Group: string;
  Title: string;
  Fault?: string;
  Status: string;
  Reason?: string;
  Omitted?: number;
  Findings: Finding[];
}

/** The doctor's checks, and the running proxies if a finding names one. */
interface Diagnosis {
  Checks: DoctorCheck[];
  proxies: ProxyReport[];
}

interface Finding {
  Severity: string;
  Subject: string;
  Cause: string;
  Fix: string;
  Target?: string;
}

// -- ACL

interface ACLLink {
  ID: string;
  Name: string;
}

interface Grants {
  Policies?: ACLLink[];
  Roles?: ACLLink[];
  ServiceIdentities?: { ServiceName: string; Datacenters?: string[] }[];
  NodeIdentities?: { NodeName: string; Datacenter: string }[];
  TemplatedPolicies?: { TemplateName: string; TemplateID?: string }[];
}

interface Token extends Grants {
  AccessorID: string;
  SecretID?: string;
  Description: string;
  Local: boolean;
  AuthMethod?: string;
  CreateTime: string;
  ExpirationTime?: string;
  ModifyIndex: number;
}

interface Role extends Grants, ACLLink {
  Description: string;
  ModifyIndex: number;
}

interface Policy extends ACLLink {
  Description: string;
  Rules?: string;
  Datacenters?: string[] | null;
  ModifyIndex: number;
}

interface TappedRequest {
  Time: string;
  Node?: string;
  Instance?: string;
  Source?: string;
  Destination?: string;
  Protocol: string;
  Method?: string;
  Path?: string;
  Status?: number;
  GRPCStatus?: number;
  Outcome: string;
  Duration?: number;
  Route?: string;
  Intention?: string;
  Outgoing?: boolean;
  Version?: string;
  Subset?: string;
  Target?: string;
  Reason?: string;
  TraceID?: string;
}

interface TapInstance {
  ID: string;
  State: string;
  Reason?: string;
}

interface TapUpdate {
  Requests?: TappedRequest[];
  Instances?: TapInstance[];
  Dropped?: number;
  Omitted?: number;
  Interrupted?: boolean;
  Incomplete?: boolean;
  Warning?: string;
  Error?: string;
}
