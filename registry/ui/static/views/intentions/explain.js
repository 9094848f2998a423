/** Explains whether one service may call another, and which intention decides. */

import { badge, mono } from "../../components/badges.js";
import { field, form, input, items, row, textarea } from "../../components/form.js";
import { live } from "../../components/live.js";
import { heading } from "../../components/page.js";
import { notice } from "../../components/states.js";
import { pagedTable, table } from "../../components/table.js";
import { h } from "../../core/dom.js";
import { here, navigate, param, to } from "../../core/location.js";
import { lictor } from "../../core/shell.js";
import * as sources from "../../core/sources.js";
import { serviceFields } from "./editor.js";
import { actionBadge, intentionLink } from "./list.js";

/**
 * @param {IntentionExplanation["Considered"][number]} considered
 * @param {boolean} isByLabel
 */
function outcome({ Applies, Decides }, isByLabel) {
  if (Decides) return badge("decides", "info");
  const decider = isByLabel ? "the label" : "a higher one";
  return h("span", { class: "muted" }, Applies ? `Matches, but ${decider} decides` : "For another source");
}

/**
 * The decision, with no more certainty than the agent has.
 * @param {IntentionExplanation} explanation
 */
function verdict({ Allowed, Reason, Samples, Warnings, Unseen }) {
  /** @type {(tone: Tone, title: string, text: string) => Child} */
  const statement = (tone, title, text) => notice(tone, h("strong", {}, `${title}: `), text);
  if (Samples) return statement("info", "Depends on the HTTP request", "the intention decides on each one, as below.");
  if (!Allowed) return statement("bad", "Denied", Reason);
  return Warnings || Unseen
    ? statement("warn", "Allowed by the intentions", Reason)
    : statement("good", "Allowed", Reason);
}

/** @param {RequestDecision} sample */
function requestLink({ Request }) {
  const { Method = "", Path = "", Headers = [] } = Request ?? {};
  const headers = Headers.map(([name, value]) => `${name}: ${value}`);
  const query = { source: param("source"), destination: param("destination"), method: Method, path: Path };
  const address = to(["intentions", "explain"], { ...query, headers: headers.join("\n") });
  return h("a", { href: address }, mono([`${Method} ${Path}`, ...headers].join(", ")));
}

/** @type {Column<RequestDecision>[]} */
const SAMPLE_COLUMNS = [
  { name: "Sample request", cell: requestLink },
  { name: "Decision", cell: ({ Allowed }) => (Allowed ? badge("allowed", "good") : badge("denied", "bad")) },
  { name: "Reason", cell: ({ Reason }) => Reason },
];

/** @param {IntentionExplanation} explanation */
function decision(explanation) {
  const { Reason, Label, Considered, Samples, Warnings = [], Unseen } = explanation;
  return [
    verdict(explanation),
    Warnings.map((warning) => notice("warn", h("strong", {}, "Warning: "), warning)),
    Unseen && notice("info", h("strong", {}, "Not checked: "), Unseen),
    Samples && [
      table("sample requests", SAMPLE_COLUMNS, Samples),
      h("p", { class: "hint" }, `A plain TCP connection is refused: ${Reason}.`),
    ],
    Considered.length > 0 &&
      pagedTable(
        ["intention for this destination", "intentions for this destination"],
        [
          { name: "In order of evaluation", cell: ({ Rule }) => intentionLink(Rule) },
          { name: "Action", cell: ({ Rule }) => actionBadge(Rule) },
          { name: "Precedence", cell: ({ Rule }) => Rule.Precedence, numeric: true },
          { name: "Outcome", cell: (considered) => outcome(considered, Label === Reason) },
        ],
        Considered,
      ),
  ];
}

/** @type {View} */
export function explain(signal) {
  const { source, destination, fields } = serviceFields(signal, param("source"), param("destination"));
  const [port, method, path, headers] = [
    input(param("port"), { placeholder: "declared" }),
    input(param("method"), { placeholder: "GET" }),
    input(param("path"), { placeholder: "/" }),
    textarea(param("headers"), 2),
  ];
  const ends = () => ({ source: source.value, destination: destination.value });
  const request = () => ({
    port: port.value || undefined,
    method: method.value || undefined,
    path: path.value || undefined,
    header: items(headers.value, /\n/),
  });
  return [
    heading("Explain", {
      parents: [["Intentions", to(["intentions"])]],
      summary:
        "Without a method, path or header, it explains a connection, or sample requests if the intention is about HTTP.",
    }),
    source.value && destination.value && live(signal, [sources.explanation({ ...ends(), ...request() })], decision),
    form({
      fields: [
        fields,
        row(field("Method", method), field("Path", path)),
        field("Headers", headers, "One on each line, as name: value."),
        field("Port", port, "Only for a container or pod with lictor.allow."),
      ],
      action: "Explain",
      command: () => lictor("intention explain", request(), source.value, destination.value),
      submit: async () =>
        navigate(here({ ...ends(), port: port.value, method: method.value, path: path.value, headers: headers.value })),
    }),
  ];
}
