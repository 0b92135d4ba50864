// Shows the state of tenants, spreading, rate limits, fresh_first, replicas and OTLP.

import { ask, badge, compact, count, counted, make, span, table } from "./dom.js";

const CAUSES = {
  no_tenant: "without a tenant", invalid_tenant: "with an invalid tenant id",
  too_many_tenants: "beyond max_tenants",
};

/** A section that is hidden unless an endpoint uses one of these features. */
export function routing() {
  const endpoints = table("How samples are routed", [
    { head: "Endpoint", class: "break", show: (endpoint) => endpoint.name },
    { head: "Routing", show: (endpoint) => facts(endpoint).map((fact) => make("div", {}, fact)) },
  ]);
  const late = table("Tenants that do not keep up", [
    { head: "Tenant", class: "break", show: (tenant) => tenant.id },
    { head: "Endpoint", class: "break", show: (tenant) => tenant.name },
    { head: "Lag", number: true, show: (tenant) => span(tenant.lagMs) },
    { head: "Status", show: (tenant) => tenant.status === null ? "–"
      : badge(tenant.status || "no response", tenant.status >= 200 && tenant.status < 300 ? "good" : "bad") },
    { head: "Response", class: "error", show: (tenant) => tenant.text },
  ]);
  const tenants = make("div", {}, make("h2", {}, "Tenants that do not keep up"), late);
  const node = make("div", { hidden: true, id: "routing" },
    make("h2", {}, "Routing"), endpoints, tenants);
  node.refresh = async () => {
    const view = await ask("/api/v1/routing");
    const rows = view.endpoints.flatMap(({ name, tenants: own }) =>
      (own?.late ?? []).map((tenant) => ({ name, ...tenant })));
    node.hidden = view.endpoints.length === 0;
    tenants.hidden = rows.length === 0;
    endpoints.show(view.endpoints, (endpoint) => endpoint.name, "");
    late.show(rows, (tenant) => `${tenant.name}\n${tenant.id}`, "");
  };
  return node;
}

function facts({ spread, tenants, rateLimit, freshFirst, deduplicated, otlp }) {
  const dropped = Object.entries(tenants?.dropped ?? {}).filter(([, samples]) => samples > 0);
  return [
    otlp && `${otlp.protocol}, compression ${otlp.compression}`,
    otlp?.sentAsPlain && `${compact(otlp.sentAsPlain)} samples formed no point, and went as plain series`,
    spread && `one of ${counted(spread.urls, "URL")}; each series goes to ${spread.copies}`,
    tenants && `${counted(tenants.count, "tenant")}, ${count(tenants.lateCount)} late`,
    ...dropped.map(([cause, samples]) =>
      [badge(compact(samples), "bad"), ` samples dropped ${CAUSES[cause] ?? cause}`]),
    rateLimit && limit(rateLimit),
    freshFirst && order(freshFirst),
    deduplicated && `${compact(deduplicated)} samples discarded by the HA tracker, which takes another replica`,
  ].filter(Boolean);
}

function limit({ samplesPerSecond, bytesPerSecond, reached }) {
  const units = [[samplesPerSecond, "samples"], [bytesPerSecond, "bytes"]]
    .filter(([most]) => most > 0).map(([most, unit]) => `${compact(most)} ${unit}`);
  return `at most ${units.join(" and ")} a second; reached ${counted(reached, "time")}`;
}

function order({ windowMs, shardsAhead, shardsWaiting }) {
  if (shardsWaiting > 0) {
    return [badge("oldest first", "warn"), ` the backlog would not arrive within ${span(windowMs)}`];
  }
  return shardsAhead > 0 ? [badge("fresh first", "good"), " the backlog follows"]
    : `fresh samples first, for a backlog that arrives within ${span(windowMs)}`;
}
