// What the UI reads of servers, the doctor and the audit log.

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

interface AuditRecord {
  Seq: number;
  Index: number;
  Time: string;
  Accessor: string;
  TokenDescription?: string;
  FormerDescriptions?: Record<string, string> | null;
  Address: string;
  Operation: string;
  Objects: string[];
  Outcome: string;
}
