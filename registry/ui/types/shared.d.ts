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
  dashboard: string;
}

interface JSON {
  rawJSON(text: string): unknown;
  isRawJSON(value: unknown): boolean;
  parse(text: string, reviver: (key: string, value: unknown, context: { source: string }) => unknown): unknown;
}

/** One result of a dry run. */
interface Remark {
  Level: "refusal" | "objection" | "warning" | "note";
  Text: string;
  Item?: string;
}
