// What the UI reads of traffic figures and taps.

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
  /** In `Forwarded`: the service that got the calls. */
  Service?: string;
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
  Forwarded?: TrafficFigures[];
  Open?: number;
}

interface ServiceTraffic {
  Window: number;
  Truncated: boolean;
  Services: ServiceFigures[];
  Protocols?: ProtocolStatus[];
}

interface TrafficSeries {
  Service?: string;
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
  Forwarded?: TrafficSeries[];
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
