// What the UI reads of tokens, roles and policies.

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

/** What the editors need of a token, policy or role. */
interface ACLRecord {
  AccessorID?: string;
  ID?: string;
  ModifyIndex: number;
}
