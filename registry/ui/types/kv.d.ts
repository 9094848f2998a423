// What the UI reads of keys, sessions and the history.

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

interface Session {
  ID: string;
  Name: string;
  Node: string;
  LockDelay: number;
  TTL: string;
  Behavior: string;
}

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

interface KeyDelete {
  Index: number;
  Time: string;
  Accessor: string;
  Count: number;
  Purged: number;
  Prefix: string;
  Keys: string[];
}

interface KeyDeletes {
  Deletes: KeyDelete[];
  Next: string;
  CompleteAfter: number;
}

interface Undelete {
  Index: number;
  Restored: string[];
  Skipped: { Key: string; Reason: string }[];
  Denied: number;
  OtherParts: number[];
  Incomplete: boolean;
}

interface KeyCoverage {
  Count: number;
  IsExcluded: boolean;
  ExcludedCount: number;
  ExcludedKeys: string[];
  MayOverflow: boolean;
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
