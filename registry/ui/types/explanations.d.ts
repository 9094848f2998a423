// What the UI reads of explanations.

interface DNSExplanation {
  Rcode: string;
  Reason: string;
  Fix?: string;
  Unseen?: string;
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

interface RequestDecision {
  Request?: { Method: string; Path: string; Headers?: [name: string, value: string][] };
  Allowed: boolean;
  Reason: string;
}

interface IntentionExplanation {
  Allowed: boolean;
  Reason: string;
  Label?: string;
  Unseen?: string;
  Warnings?: string[];
  Samples?: RequestDecision[];
  OtherRequests?: RequestDecision;
  DefaultAllow: boolean;
  Considered: { Rule: Intention; Applies: boolean; Decides: boolean }[];
}
