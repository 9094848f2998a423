// What the UI reads of intentions, config entries and the CA.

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
  SourceNS: string;
  DestinationNS: string;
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

interface DryRun {
  Remarks: Remark[];
  Traffic: Plan | null;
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
