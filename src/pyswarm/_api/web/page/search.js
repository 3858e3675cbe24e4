// Decides which services, nodes and tasks pass the search box and the filter.

import { isBroken, isMoving } from "./services.js";
import { labelsOf } from "./swarm.js";

const ID_PREFIX_MIN = 6; // a shorter word would match IDs by chance
const FILTERS = new Map([
  ["broken", isBroken],
  ["moving", isMoving],
  ["jobs", (service) => service.mode.endsWith("job")],
]);

/**
 * Returns the ids to show by kind, or null for everything. A matching service is shown with the
 * nodes that run it, and a matching node with the services that it runs.
 */
export function select(swarm, search, filter) {
  const words = search.toLowerCase().split(/\s+/).filter(Boolean);
  if (!words.length && !filter) return null;
  const hasId = (row, word) => word.length >= ID_PREFIX_MIN && row.id.toLowerCase().startsWith(word);
  const matching = (rows, describe) => new Set([...rows.values()].filter((row) => {
    const text = describe(row).join(" ").toLowerCase();
    return words.every((word) => text.includes(word) || hasId(row, word));
  }).map((row) => row.id));
  const services = matching(swarm.service, (one) => [one.name, one.stack, one.image, one.state, one.problem]);
  const nodes = matching(swarm.node, (one) =>
    [one.name, one.address, one.role, one.id === swarm.status.leader ? "leader" : "", one.state, ...labelsOf(one)]);
  const passes = (id) => swarm.service.has(id) && (FILTERS.get(filter)?.(swarm.service.get(id)) ?? true);
  const shown = { service: new Set([...services].filter(passes)), node: new Set(nodes), task: new Set() };
  for (const task of swarm.task.values()) {
    const isFound = services.has(task.service) || nodes.has(task.node)
      || (words.length === 1 && (hasId(task, words[0]) || swarm.label(task).toLowerCase() === words[0]));
    if (!isFound || !passes(task.service)) continue;
    shown.task.add(task.id);
    shown.node.add(task.node);
    shown.service.add(task.service);
  }
  return shown;
}
