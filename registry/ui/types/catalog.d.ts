// What the UI reads of the catalog.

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

/** A service of an ingress or a terminating gateway. */
interface GatewayLink {
  Service: { Name: string };
  Port?: number;
  Protocol?: string;
  Hosts?: string[] | null;
}

/** An `http-route` or a `tcp-route`. */
interface GatewayRoute {
  Kind: string;
  Name: string;
  Parents?: { Name: string }[] | null;
  Rules?: { Services?: { Name: string }[] | null }[] | null;
  Services?: { Name: string }[] | null;
}
