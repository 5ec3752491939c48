// ---- Names. A key is shown only for a node without a name; tooltips and details always have the full key.

const key10 = (key) => key.slice(0, 10);
const peerName = (peer) => peer.name ?? key10(peer.public_key);
const entryName = (entry) => entry.label ?? entry.name;
const findPeer = (key) => status.peers.find((peer) => peer.public_key === key);
const nameOf = (key) => (key === status.public_key ? status.name : findPeer(key)?.name) ?? key10(key);
const nameAndKey = (name, key) => (name && key ? `${name} (${key})` : name ?? key);
const wordsOf = (message) => message.split(/[\s'(),:]+/);

function showName(node, name, key) {
  text(node, name ?? key10(key ?? ""));
  node.classList.toggle("mono", !name);
  attribute(node, "title", key || null);
}

/** Replaces the keys of named peers in a message that does not have their names already. */
const withNames = (message) => message.replace(/\b[0-9a-f]{10}(?:[0-9a-f]{54})?\b/g, (key) => {
  const name = status.peers.find((peer) => peer.public_key.startsWith(key))?.name;
  return name && !wordsOf(message).includes(name) ? name : key;
});

// ---- Faults. Each is shown once, under the verdict; the rows that it affects show only their state.

const LINK_ERRORS = ["peer-not-connected", "peer-no-address", "peer-refuses-us", "peer-too-old", "peer-connection-lost"];
const isAway = (peer) => peer.wanted && !peer.connected;
const isListed = (message) => status.health.problems.some((problem) => problem.problem === message);

/** The peer that a problem reports as unreachable, if any. */
const peerOf = (problem) => status.peers.find((peer) => isAway(peer) && peer.code === problem.code &&
  [key10(peer.public_key), peer.name].some((name) => wordsOf(problem.what).slice(1).includes(name)));

/** Whether an entry's error follows from a fault that is shown elsewhere. */
function isExplained(entry, message, code) {
  const { nats, streams, buckets } = status.health;
  const check = entry.kind === "bucket" ? buckets.find(({ name }) => name === entry.bucket) : streams.find(({ name }) => name === entry.stream);
  const author = findPeer(entry.author);
  return isListed(message) || nats.state === "failing" || (LINK_ERRORS.includes(code) ? Boolean(author && isAway(author)) : check?.state === "failing");
}

/** The node's problems, with identical ones merged, and with the subscriptions that wait for an unreachable peer. */
function faults() {
  const found = new Map();
  for (const problem of status.health.problems) {
    const peer = peerOf(problem);
    const key = JSON.stringify([problem.code, problem.problem, problem.remedy, peer?.public_key]);
    const fault = found.get(key) ?? found.set(key, { ...problem, key, peer, whats: new Set() }).get(key);
    fault.whats.add(withNames(problem.what));
    fault.blocks_readiness ||= problem.blocks_readiness;
  }
  return [...found.values()].map(({ peer, whats, ...fault }) => {
    const affected = status.subscriptions.filter((entry) => peer && entry.author === peer.public_key && entry.state === "waiting");
    return { ...fault, what: few([...whats]), affects: few(affected.map(entryName)) };
  });
}

const few = (names) => names.slice(0, MOST_LISTED).join(", ") + (names.length > MOST_LISTED ? ` and ${count(names.length - MOST_LISTED)} more` : "");
