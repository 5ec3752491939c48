// ---- The health checks of the node's dependencies.

const needs = new List(slots(byId("needs")).list, "t-need");

function showNeeds(health) {
  const all = [["NATS server", health.nats], ["State stream", health.state], ["UDP port for peers", health.network],
    ...health.streams.map((check) => ["Stream", check]), ...health.buckets.map((check) => ["Bucket", check])];
  needs.show(all, ([kind, check]) => `${kind} ${check.name}`, ({ slots }, [kind, check]) => {
    attribute(slots.state, "data-state", check.state);
    text(slots.word, { ok: "OK", failing: "Failing", unknown: "Unknown" }[check.state] ?? check.state);
    text(slots.kind, kind);
    text(slots.name, check.name);
    text(slots.looked, check.last_checked ? "checked " : "not checked yet");
    when(slots.checked, check.last_checked);
    // A current failure is listed under the verdict, as its own problem or as that of the NATS server.
    const isCovered = check.state === "failing" && (isListed(check.last_error) || (health.nats.state === "failing" && /stream/i.test(kind)));
    show(slots.error, check.last_error !== null && !isCovered);
    attribute(slots.error, "data-level", check.state === "failing" ? "warn" : "past");
    when(slots["error-at"], check.state === "failing" ? null : check.last_error_at);
    text(slots["error-lead"], check.state === "failing" ? "Failing" : slots["error-at"].hasAttribute("datetime") ? "Last failure, " : "Last failure");
    text(slots["error-after"], ":");
    text(slots["error-text"], check.last_error ?? "");
  });
}

// ---- The verdict and the whole node.

let status = null, allProblems = false;
const problems = new List(byId("problems"), "t-problem");

const isIdle = ({ publications, subscriptions, collections = [] }) => publications.length + subscriptions.length + collections.length === 0;

/** An entry that is paused or starting is no problem, but it does not work either. */
const isReplicating = ({ publications, subscriptions }) => [...publications, ...subscriptions].every(({ state }) => state === "active");

/** One may have the only copy of a message. */
function keptSummary({ subscriptions }) {
  const kept = subscriptions.flatMap(({ notices = [] }) => notices).filter(({ code }) => code === "mirror-kept").length;
  return kept ? `${many(kept, "RHIO_KEPT_ stream", "RHIO_KEPT_ streams")} to review` : "";
}

/** What needs attention without degrading this node's health; empty if nothing does. */
const findings = (status) => [subscriberSummary(status), keptSummary(status)].filter(Boolean).join(", ");

function verdictWords(status, found) {
  const { health } = status;
  switch (health.status) {
    case "Running":
      if (isIdle(status)) return "Running, with nothing to replicate";
      if (findings(status)) return `Running, with ${findings(status)}`;
      return isReplicating(status) ? "Everything works" : "Running, but not everything replicates";
    case "Degraded":
      return found > 1 ? `${count(found)} problems need attention` : "One problem needs attention";
    case "Error":
      return "This node cannot replicate";
    default:
      return String(health.status);
  }
}

function verdictMore(status) {
  const parts = [];
  if (status.ha?.leader === null) {
    parts.push("Publications, subscriptions and peers are unknown until a leader responds.");
  } else if (isIdle(status)) {
    parts.push(status.patterns?.length ? "No pattern has a match to replicate." : "Add entries to the publish or subscribe section of the configuration.");
  } else {
    const active = (entries) => count(entries.filter((entry) => entry.state === "active").length);
    if (status.subscriptions.length) parts.push(`${active(status.subscriptions)} of ${many(status.subscriptions.length, "subscription", "subscriptions")} active`);
    const paused = status.subscriptions.filter((entry) => entry.state === "paused").length;
    if (paused) parts.push(`${count(paused)} paused`);
    if (status.publications.length) parts.push(`${active(status.publications)} of ${many(status.publications.length, "publication", "publications")} active`);
    const { collections = [] } = status, ready = collections.filter(({ state }) => state === "ready").length;
    if (collections.length) parts.push(`${ready} of ${many(collections.length, "collection", "collections")} ready`);
    if (status.health.status !== "Running" && findings(status)) parts.push(findings(status));
    if (!status.health.ready) parts.push("readiness check fails");
  }
  return parts.join(" · ");
}

function siteWords({ role, ready, seconds_at_risk: seconds, reason }) {
  const roles = { active: "Active site", demoted: "Demoted site", drill: "Site in a drill", conflict: "Both sites are active" };
  const risk = seconds === null ? "what a forced move would lose is unknown" : `a forced move would lose ${count(Math.round(seconds))} s of writes`;
  const readiness = ready ? "ready" : "not ready";
  const standing = role === "standby" ? `Standby site, ${readiness}` : `Active site, ${readiness} to take over`;
  const parts = ready === null ? [roles[role] ?? visible(role)] : [standing, risk];
  return [...parts, ...(reason ? [visible(reason)] : [])].join(" · ");
}

function showVerdict(status) {
  const { health } = status;
  const box = byId("verdict"), found = faults();
  const hasOnlyFindings = health.status === "Running" && findings(status) !== "";
  attribute(box, "data-verdict", hasOnlyFindings ? "Degraded" : health.status);
  text(byId("verdict-text"), verdictWords(status, found.length));
  text(byId("site"), status.site ? siteWords(status.site) : "");
  show(byId("site"), Boolean(status.site));
  text(byId("verdict-more"), verdictMore(status));
  show(byId("retry"), false);
  const shown = allProblems ? found : found.slice(0, MOST_PROBLEMS);
  problems.show(shown, (problem) => problem.key, ({ root, slots }, problem) => {
    attribute(root, "data-blocks", problem.blocks_readiness ? "yes" : "no");
    text(slots.what, problem.what);
    text(slots.problem, withNames(problem.problem));
    for (const line of ["affects", "remedy"]) {
      (line === "remedy" ? prose : text)(slots[line], problem[line]);
      show(slots[line].parentNode, problem[line] !== "");
    }
    show(slots.blocks, problem.blocks_readiness);
  });
  show(byId("problems"), found.length > 0);
  show(byId("problems-more"), found.length > MOST_PROBLEMS);
  text(byId("problems-more"), allProblems ? "Show fewer" : `Show all ${count(found.length)}`);
  if (hasOnlyFindings) mark("Degraded", findings(status));
  else mark(health.status, { Running: "works", Degraded: "degraded", Error: "error" }[health.status] ?? health.status);
}

/** The tab shows the verdict too. */
function mark(verdict, words) {
  // A hidden tab does not poll, so its verdict would be stale.
  if (document.hidden) [verdict, words] = ["hidden", "not updating"];
  const name = status ? ` ${visible(peerName(status))}` : "";
  const title = `${words} · rhio${name}`;
  if (document.title !== title) document.title = title;
  const colour = { Running: "1d8a54", Degraded: "c47a12", hidden: "8a8f98" }[verdict] ?? "c5352c";
  attribute(byId("icon"), "href", `data:image/svg+xml,%3Csvg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 16 16'%3E%3Ccircle cx='8' cy='8' r='7' fill='%23${colour}'/%3E%3C/svg%3E`);
}

function roleSummary({ role, ha }) {
  if (role === "active") return `active (${visible(ha.replica)}), term ${ha.term}`;
  return `standby (${visible(ha.replica)}), ${ha.leader === null ? "no leader" : `leader ${visible(ha.leader)}, term ${ha.term}`}`;
}

function about(status) {
  const up = status.uptime_seconds + Math.max(0, now() - seconds(status.time));
  return `${status.ha ? `${roleSummary(status)} · ` : ""}network ${status.network_id} · version ${status.version} · up for ${duration(up)}`;
}

function rateLimit(limit) {
  if (!limit) return "none";
  const bits = limit.bytes_per_second * 8;
  const rate = limit.bytes_per_second === null ? "none" : bits < 1e6 ? `${Math.round(bits / 10) / 100} kbit/s` : `${Math.round(bits / 1e4) / 100} Mbit/s`;
  return `${rate} (${limit.schedule_index === null ? "max_rate" : `rate_schedule[${limit.schedule_index}]`})`;
}

function showNode(status) {
  showName(byId("node-name"), status.name, status.public_key);
  show(byId("copy-key"), true);
  text(byId("about"), about(status));
  showFacts(byId("identity"), [
    ["Public key", { code: status.public_key }],
    ["Network", status.network_id],
    ["Version", status.version],
    ["Started", { time: status.started }],
    ["Listens on UDP", status.listens.join(", ") || "nothing"],
    ["Send rate limit", rateLimit(status.rate_limit)],
    ...(status.blobs.count ? [["Stored in buckets", `${many(status.blobs.count, "object", "objects")}, ${bytes(status.blobs.bytes)}`]] : []),
  ]);
}

class Tile {
  constructor(name, what, unit) {
    this.root = document.querySelector(`[data-tile="${name}"]`);
    this.slots = slots(this.root);
    if (this.slots.plot) this.plot = new Plot(this.slots.plot, what, unit);
  }
  set(value, under) {
    text(this.slots.value, value);
    text(this.slots.under, under);
  }
}

const tiles = {
  in: new Tile("in", "Replicated in", (value) => `${bytes(value)}/s`),
  out: new Tile("out", "Published", (value) => `${bytes(value)}/s`),
  behind: new Tile("behind", "Lag of subscriptions", (value) => (value === 0 ? "up to date" : `${duration(value)} behind`)),
  peers: new Tile("peers"),
};

const dots = new List(tiles.peers.slots.dots, "t-dot");

/** Combines the values of several entries. A point is known if any of them is. */
function together(series, join) {
  return Array.from({ length: SPAN / STEP }, (_, point) => series.reduce((sum, values) =>
    (values[point] === null ? sum : sum === null ? values[point] : join(sum, values[point])), null));
}

function showTraffic(tile, entries, moved) {
  show(tile.root, entries.length > 0);
  const sum = (field) => entries.map((entry) => track(entry.id).rate(field)).filter((rate) => rate !== null)
    .reduce((total, rate) => (total ?? 0) + rate, null);
  const speed = sum("bytes"), rate = sum("messages");
  const kinds = new Set(entries.map((entry) => entry.kind));
  const unit = kinds.size > 1 ? "messages and objects" : kinds.has("bucket") ? "objects" : "messages";
  // An object counts once it is complete. Until then it is shown as in flight.
  const moving = moved.reduce((total, transfer) => total + transfer.bytes_per_second, 0);
  tile.set(speed === null ? "unknown" : `${bytes(speed)}/s`,
    moved.length ? `${many(moved.length, "object", "objects")} in flight, ${bytes(moving)}/s`
      : rate === null ? "" : `${perSecond(rate)} ${unit}/s`);
  const begin = plotBegin();
  tile.plot.draw(together(entries.map((entry) => track(entry.id).rates("bytes", begin)), (a, b) => a + b), begin);
}

function showTiles(status) {
  const { subscriptions, publications } = status;
  const moved = (direction) => status.transfers.filter((transfer) => transfer.direction === direction);
  showTraffic(tiles.in, subscriptions, moved("receive"));
  showTraffic(tiles.out, publications, moved("send"));
  const unknown = subscriptions.filter((entry) => lagCount(entry) === null).length;
  const behind = subscriptions.filter((entry) => lagCount(entry) > 0);
  const last = behind.reduce((worst, entry) => (worst === null || (entry.lag.seconds ?? 0) > (worst.lag.seconds ?? 0) ? entry : worst), null);
  const doubt = unknown ? `unknown for ${count(unknown)} of ${count(subscriptions.length)}` : "";
  show(tiles.behind.root, subscriptions.length > 0);
  if (last) tiles.behind.set(last.lag.seconds === null ? `${count(lagCount(last))} missing` : duration(last.lag.seconds), doubt || last.label || `${last.kind} ${last.name}`);
  else if (unknown) tiles.behind.set("unknown", doubt);
  else tiles.behind.set("up to date", "all subscriptions");
  const begin = plotBegin();
  tiles.behind.plot.draw(together(subscriptions.map((entry) => track(entry.id).levels("lagSeconds", begin)), Math.max), begin);
  const connected = status.peers.filter((peer) => peer.connected).length;
  const missed = status.peers.filter((peer) => peerState(peer) === "apart").length;
  const trips = status.peers.map((peer) => peer.round_trip_seconds).filter((trip) => trip !== null);
  const [fastest, slowest] = [roundTrip(Math.min(...trips)), roundTrip(Math.max(...trips))];
  show(tiles.peers.root, status.peers.length > 0);
  tiles.peers.set(`${count(connected)} of ${count(status.peers.length)}`,
    missed ? `${count(missed)} unreachable`
      : !trips.length ? "" : fastest === slowest ? `round trip ${slowest}` : `round trip ${fastest} to ${slowest}`);
  dots.show(status.peers.slice(0, MOST_DOTS), (peer) => peer.public_key, ({ root }, peer) => {
    attribute(root, "data-state", peerState(peer));
    attribute(root, "title", `${peerName(peer)}: ${PEER_STATES[peerState(peer)].toLowerCase()}`);
  });
}

const subscriptions = new Entries("subscriptions");
const publications = new Entries("publications");
const transfers = new Transfers();
const peersSlots = slots(byId("peers"));

function render() {
  document.body.toggleAttribute("data-commands", status.commands_enabled);
  show(byId("commands-hint"), !status.commands_enabled);
  showVerdict(status);
  showNode(status);
  showTiles(status);
  showPatterns(status.patterns ?? []);
  subscriptions.show(status.subscriptions);
  showSubscribers(status.subscribers ?? []);
  publications.show(status.publications);
  show(byId("objects"), [...status.subscriptions, ...status.publications].some((entry) => entry.kind === "bucket"));
  showCollections(status.collections ?? []);
  transfers.show(status.transfers);
  const connected = status.peers.filter((peer) => peer.connected).length;
  text(peersSlots.count, status.peers.length ? `${count(connected)} of ${count(status.peers.length)} connected` : "");
  show(byId("peers"), status.peers.length > 0);
  peers.show(status.peers, (peer) => peer.public_key, showPeer);
  showMesh(status);
  showNeeds(status.health);
}
