// The banner that says why the state may be outdated, and the figures below it.

import { $, counted, duration, make, moment, update } from "./elements.js";
import { isBroken } from "./services.js";

/** Returns [headline, explanation] if the state may be outdated, or else null. */
export function warning(swarm) {
  if (swarm.failure) return ["The swarm cannot be read", swarm.failure];
  if (swarm.isSilent) return ["The server does not answer", "The dashboard keeps trying to reconnect."];
  if (!swarm.status || swarm.status.leader) return null;
  const named = (state) => Object.entries(swarm.status.reach)
    .filter(([, one]) => one === state).map(([id]) => swarm.node.get(id)?.name ?? id).sort();
  const [reachable, unreachable] = [named("reachable"), named("unreachable")];
  const total = reachable.length + unreachable.length;
  const needed = Math.floor(total / 2) + 1;
  if (!total) return ["The swarm has no leader", "It is not known which managers are reachable."];
  const managers = `${reachable.length} of ${counted(total, "manager")} reachable: ${reachable.join(", ")}.`
    + (unreachable.length ? ` Unreachable: ${unreachable.join(", ")}.` : "");
  if (reachable.length >= needed) return ["The swarm has no leader", `${managers} They are electing one.`];
  return ["The swarm has lost quorum and has no leader",
    `${managers} Nothing can be started or changed until ${needed} managers are connected.`];
}

export function drawBanner(swarm) {
  const lines = warning(swarm);
  $("trouble").hidden = !lines;
  if (!lines) return;
  const [headline, explanation, time] = $("trouble").children;
  update(headline, lines[0]);
  update(explanation, lines[1]);
  time.hidden = !swarm.status;
  if (!swarm.status) return;
  update(time.firstChild, "Showing the last known state, from ", moment(swarm.shownAt));
  update(time.lastChild, `(${duration(swarm.now() - swarm.shownAt)} ago).`);
}

/** Lists the problems of cluster.health(), except those that the banner, a node or a service shows. */
export function drawProblems(swarm) {
  const { problems = [], more_problems: more = 0 } = swarm.status ?? {};
  $("problems").hidden = !problems.length;
  update($("problems"), ...problems.map((one) =>
    make("li", { className: one.severity === "error" ? "failed" : "waiting" }, one.message)),
  more ? make("li", {}, `and ${more} more, which \`pyswarm status\` lists`) : null);
}

export function drawSummary(swarm) {
  if (!swarm.status) return update($("summary"));
  const nodes = [...swarm.node.values()];
  const services = [...swarm.service.values()];
  const sum = (count) => services.reduce((total, one) => total + count(one), 0);
  const ready = nodes.filter((node) => node.state === "ready").length;
  const degraded = nodes.filter((node) => node.state === "ready" && node.message).length;
  const note = degraded ? `, ${degraded} degraded` : "";
  const running = sum((one) => one.running);
  const wanted = sum((one) => (one.mode.endsWith("job") ? one.running : one.wanted - one.completed));
  const broken = services.filter((one) => isBroken(one) && one.affects_health).length;
  const stale = swarm.isStale;
  const tile = (figure, text, tone) => make("p", { className: `tile ${stale ? "unknown" : tone}` },
    make("strong", {}, stale ? "Unknown" : figure), " ",
    make("span", {}, stale ? `${figure} ${text[1]}` : text[0]));
  const noun = broken === 1 ? "service" : "services";
  update($("summary"),
    tile(`${ready} of ${nodes.length}`, [`nodes ready${note}`, "nodes were ready"],
      ready < nodes.length || degraded ? "failed" : "running"),
    tile(`${running} of ${wanted}`, ["tasks running", "tasks were running"],
      running < wanted ? "waiting" : "running"),
    tile(String(broken), [`${noun} with a problem`, `${noun} had a problem`],
      broken ? "failed" : "running"));
  const { problems, more_problems: more } = swarm.status;
  const errors = broken + problems.filter((one) => one.severity === "error").length + more;
  document.title = `${stale ? "(outdated) " : errors ? `(${errors}) ` : ""}pyswarm`;
}
