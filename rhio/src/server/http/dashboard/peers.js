// ---- Peers.

const PEER_STATES = { connected: "Connected", apart: "Not connected", dialling: "Dialling", idle: "Idle" };
const isDirectSubscriber = (peer) => status.subscribers?.some((one) => one.public_key === peer.public_key && one.publications > 0 && !one.via);
const peerState = (peer) => (peer.connected ? "connected" : peer.wanted || isDirectSubscriber(peer) ? "apart" : peer.dialling ? "dialling" : "idle");
const addressesOf = (peer) => [...new Set([...peer.addresses, ...peer.learnt_addresses.map(({ address }) => address)])];

function clockSkew(skew) {
  if (skew === null) return "unknown";
  return Math.abs(skew) < 1 ? "agrees with this node's" : `${duration(Math.abs(skew))} ${skew > 0 ? "ahead" : "behind"}`;
}

function showPeer(view, peer) {
  const { root, slots } = view;
  view.peer = peer;
  const state = peerState(peer);
  attribute(root, "data-key", peer.public_key);
  attribute(slots.state, "data-state", state);
  text(slots.word, PEER_STATES[state]);
  showName(slots.key, peer.name, peer.public_key);
  text(slots["toggle-name"], `Details of ${peerName(peer)}`);
  text(slots.how, peer.connected
    ? { in: "inbound, ", out: "outbound, " }[peer.direction] ?? "since "
    : peer.wanted ? "needed by a subscription; retrying" : peer.dialling ? "not connected; retrying" : "this node does not dial it");
  when(slots.since, peer.connected ? peer.connected_since : null);
  text(slots.address, peer.path === "relayed" ? `via ${peer.remote_address}` : peer.remote_address ?? (addressesOf(peer).slice(0, 2).join(", ") || "none known"));
  text(slots.trip, peer.round_trip_seconds === null ? (peer.connected ? "unknown" : "–") : roundTrip(peer.round_trip_seconds));
  text(slots.received, bytes(peer.received_bytes));
  text(slots.sent, bytes(peer.sent_bytes));
  const problem = !peer.connected && peer.last_error && !status.health.problems.some((listed) => peerOf(listed) === peer);
  showNotes(view, problem ? [{ id: "error", level: peer.wanted || peer.dialling ? "warn" : "past", lead: "Reason", text: peer.last_error }] : []);
  view.expand();
}

const peers = new List(slots(byId("peers")).table, "t-peer", (view) => {
  expandable(view);
  view.expand = () => {
    if (view.slots.details.hidden) return;
    const peer = view.peer;
    showFacts(view.slots.facts, [
      ["Public key", { code: peer.public_key }],
      ["Added by", peer.joined ? "rhio invite or rhio join" : peer.configured ? "the configuration file" : "nothing; it is not listed"],
      ["Path", !peer.connected ? "none" : [
        peer.path === "relayed" ? "relayed" : "direct",
        peer.metered ? "metered" : "",
        peer.loss === null ? "" : `${fixed(peer.loss * 100, 1)} % packet loss`,
        peer.path_bytes_per_second === null ? "" : `estimated bandwidth ${bytes(peer.path_bytes_per_second)}/s`,
      ].filter(Boolean).join(", ")],
      ["Clock", clockSkew(peer.clock_skew_seconds ?? null)],
      ["Configured addresses", peer.addresses.join(", ") || (peer.configured ? "none; inbound only" : "none; it is not in the configuration")],
      ["Discovered addresses", peer.learnt_addresses.map(({ address, origin }) =>
        `${address} (${origin === "nearby" ? "mDNS" : "advertised"})`).join(", ") || "none"],
      ["Can serve", peer.holds.map(({ author, log, name, messages }) =>
        author === peer.public_key ? `${name ?? key10(log)}: ${many(messages, "item", "items")}`
          : `${name ?? key10(log)} of ${nameOf(author)}: its subscribed part of ${many(messages, "item", "items")}`).join("; ") || "nothing advertised"],
      ["Bytes saved", Object.entries(peer.saved_bytes ?? {}).filter(([, saved]) => saved > 0)
        .map(([method, saved]) => `${bytes(saved)} (${method})`).join(", ") || "none"],
      ["Connections since start", count(peer.connects)],
      ["Connected since", peer.connected_since ? { time: peer.connected_since } : "not connected"],
      ["Last error", peer.last_error ?? "none"],
    ]);
  };
});

// ---- The mesh, as far as this node sees it: its links, their direction, and the replicas of each author.

const WIDE = 760, HIGH = 230, MOST_DRAWN = 24, MOST_NAMED = 12;
let drawn = "";

function svg(parent, name, attributes, words) {
  const node = parent.appendChild(document.createElementNS(SVG, name));
  for (const [key, value] of Object.entries(attributes)) attribute(node, key, String(value));
  if (words) text(node, words);
  return node;
}

/** A small arrow between two points. */
function flow(parent, from, to, share) {
  const [dx, dy] = [to.x - from.x, to.y - from.y], length = Math.hypot(dx, dy) || 1;
  const [ux, uy] = [dx / length, dy / length], [x, y] = [from.x + dx * share, from.y + dy * share];
  const corner = (along, across) => `${(x + ux * along - uy * across).toFixed(1)} ${(y + uy * along + ux * across).toFixed(1)}`;
  svg(parent, "path", { class: "flow", d: `M${corner(7, 0)}L${corner(-5, 5)}L${corner(-5, -5)}Z` });
}

function showMesh(status) {
  const others = status.peers.slice(0, MOST_DRAWN);
  const feeds = new Set(status.subscriptions.filter((entry) => entry.state === "active").map((entry) => entry.provider ?? entry.author));
  const reads = new Set([...status.publications, ...status.subscriptions].flatMap((entry) => entry.readers.map((reader) => reader.public_key)));
  const seen = others.map((peer) => ({
    key: peer.public_key, name: peerName(peer), state: peerState(peer), gives: peer.connected && feeds.has(peer.public_key), takes: reads.has(peer.public_key),
    holds: [...new Set(peer.holds.map((held) => held.author))].filter((author) => author !== peer.public_key && author !== status.public_key).sort(),
  }));
  const picture = JSON.stringify([status.name, seen]);
  if (picture === drawn) return;
  drawn = picture;
  const box = byId("mesh");
  show(box, others.length > 0);
  box.replaceChildren();
  const centre = { x: WIDE / 2, y: HIGH / 2 }, places = new Map();
  seen.forEach(({ key }, index) => {
    const angle = (index / seen.length) * 2 * Math.PI + (seen.length <= 2 ? 0 : Math.PI / seen.length);
    places.set(key, { x: centre.x + 300 * Math.cos(angle), y: centre.y + 82 * Math.sin(angle) });
  });
  const given = seen.filter((peer) => peer.gives).length, taken = seen.filter((peer) => peer.takes).length;
  const root = svg(box, "svg", { viewBox: seen.length <= 2 ? `0 ${HIGH / 2 - 25} ${WIDE} 65` : `0 0 ${WIDE} ${HIGH}`, role: "img",
    "aria-label": `This node among ${many(seen.length, "other", "others")}: receiving from ${count(given)}, sending to ${count(taken)}` });
  for (const { key, holds } of seen) {
    for (const author of holds.filter((author) => places.has(author))) {
      const [from, to] = [places.get(key), places.get(author)];
      svg(root, "path", { class: "holds", d: `M${from.x} ${from.y}Q${centre.x} ${centre.y} ${to.x} ${to.y}` });
    }
  }
  for (const { key, state, gives, takes } of seen) {
    const place = places.get(key);
    svg(root, "line", { x1: centre.x, y1: centre.y, x2: place.x, y2: place.y, "data-state": state });
    if (gives) flow(root, place, centre, 0.4);
    if (takes) flow(root, centre, place, 0.4);
  }
  for (const { key, name, state } of seen) {
    const place = places.get(key);
    const node = svg(root, "circle", { cx: place.x, cy: place.y, r: 7, "data-state": state });
    svg(node, "title", {}, `${name}: ${PEER_STATES[state].toLowerCase()}`);
    if (seen.length <= MOST_NAMED) svg(root, "text", { x: place.x, y: place.y + (place.y < centre.y ? -13 : 23) }, name);
  }
  svg(root, "circle", { cx: centre.x, cy: centre.y, r: 9, "data-state": "here" });
  svg(root, "text", { x: centre.x, y: centre.y + 26 }, status.name ?? "this node");
}
