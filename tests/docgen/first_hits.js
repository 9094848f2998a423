// Usage: node first_hits.js SITE QUERY...
// Prints the address of each query's first hit, as found by the search worker of a built site.
const fs = require("node:fs");
const path = require("node:path");
const vm = require("node:vm");

const SETUP = 0;
const QUERY = 2;

async function main(site, ...queries) {
  const workers = path.join(site, "assets/javascripts/workers");
  const script = fs.readdirSync(workers).find((name) => /^search\..*\.js$/.test(name));
  let listener;
  let reply;
  globalThis.self = globalThis;
  globalThis.addEventListener = (_, added) => (listener = added);
  globalThis.postMessage = (message) => (reply = message);
  vm.runInThisContext(fs.readFileSync(path.join(workers, script), "utf8"));

  const index = JSON.parse(fs.readFileSync(path.join(site, "search/search_index.json"), "utf8"));
  await listener({ data: { type: SETUP, data: { ...index, options: {} } } });
  for (const query of queries) {
    await listener({ data: { type: QUERY, data: query } });
    console.log(reply.data.items[0]?.[0].location ?? "");
  }
}

main(...process.argv.slice(2));
