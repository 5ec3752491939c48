// ---- Patterns, and the folding of their entries.

const HEALTHY = 3;

/** How much attention an entry needs; 0 is most. */
function severity(entry) {
  if (entry.state === "waiting") return 0;
  if (entry.notices.length || entry.losses.at_most || entry.obstacle_count || entry.refused || entry.held_deletes || entry.standby_ready === false) return 1;
  return entry.state !== "active" || entry.lag.seconds >= NOTABLE_LAG ? 2 : HEALTHY;
}

/** The entries without a pattern, then those of each pattern. Of a large one, the worst that are `wanted` remain. */
function fold(entries, wanted) {
  const groups = new Map([[null, []]]);
  for (const entry of entries) {
    const pattern = entry.pattern ?? null;
    if (!groups.has(pattern)) groups.set(pattern, []);
    groups.get(pattern).push(entry);
  }
  return [...groups].flatMap(([pattern, group]) => (pattern === null || group.length <= MAX_PER_PATTERN ? group
    : group.filter(wanted).sort((a, b) => severity(a) - severity(b)).slice(0, MAX_PER_PATTERN)));
}

/** Counts equal words: "3 active, 1 paused". */
const tally = (words) => [...new Set(words)].sort().map((word) => `${count(words.filter((other) => other === word).length)} ${word}`).join(", ");

const LEFT_OUT = { refused: "Refused", skipped: "Skipped", gone: "Gone" };
const patternsSlots = slots(byId("patterns"));
const patternRows = new List(patternsSlots.table, "t-pattern", (view) => view.slots.more.addEventListener("click", () => {
  view.all = !view.all;
  showPatterns(status.patterns);
}));

function patternState({ is_current: isCurrent, awaits_move: awaitsMove, matches }) {
  if (!isCurrent) return ["waiting", "Stale"];
  if (matches.some(({ state }) => state === "refused")) return ["waiting", "Partial"];
  if (awaitsMove) return ["active", "Idle"];
  return matches.some(({ state }) => state === "matched") ? ["active", "Current"] : ["starting", "No match"];
}

/** Patterns without a name can share one, such as `*`. */
function belongsTo(entry, { name, section, node, matches }) {
  if (entry.pattern !== name || (entry.kind === "bucket") !== section.endsWith("s3_buckets")) return false;
  return node === null || node === entry.author || matches.some((match) => match.node === entry.author_name);
}

function showPattern(view, pattern) {
  const { slots } = view;
  const [state, word] = patternState(pattern);
  const entries = (pattern.node === null ? status.publications : status.subscriptions).filter((entry) => belongsTo(entry, pattern));
  attribute(slots.state, "data-state", state);
  text(slots.word, word);
  text(slots.name, pattern.name);
  text(slots.selects, `${pattern.section}: ${pattern.selects}${pattern.node === null ? "" : ` from ${findPeer(pattern.node) ? nameOf(pattern.node) : pattern.node}`}`);
  text(slots.matches, tally(pattern.matches.map((match) => match.state)) || "none");
  text(slots.entries, tally(entries.map((entry) => entry.state)));
  const notes = pattern.error && !isListed(pattern.error) ? [{ id: "error", level: "warn", lead: "Not current", text: withNames(pattern.error) }] : [];
  for (const warning of pattern.warnings ?? []) notes.push({ id: warning, level: "warn", lead: "Warning", text: warning });
  let hidden = 0;
  for (const [state, lead] of Object.entries(LEFT_OUT)) {
    const matches = pattern.matches.filter((match) => match.state === state);
    hidden += Math.max(0, matches.length - MOST_LISTED);
    for (const { source, node, reason } of view.all ? matches : matches.slice(0, MOST_LISTED)) {
      const name = node === null ? source : `${source} of ${node}`;
      notes.push({ id: `${state} ${name}`, level: state === "refused" ? "warn" : "past", lead, text: reason ? `${name}: ${reason}` : name });
    }
  }
  showNotes(view, notes);
  show(slots.more, hidden > 0);
  text(slots.more, view.all ? "Show fewer" : `Show ${count(hidden)} more`);
}

function showPatterns(patterns) {
  show(byId("patterns"), patterns.length > 0);
  text(patternsSlots.count, count(patterns.length));
  patternRows.show(patterns, ({ section, name, node }) => JSON.stringify([section, name, node]), showPattern);
}
