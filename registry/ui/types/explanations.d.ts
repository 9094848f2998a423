// What the UI reads of explanations.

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

interface IntentionExplanation {
  Allowed: boolean;
  Reason: string;
  Label?: string;
  Considered: { Rule: Intention; Applies: boolean; Decides: boolean }[];
}
