// ---- Publications and subscriptions.

const STATES = { starting: "Starting", active: "Active", waiting: "Waiting", paused: "Paused" };
const bucketPath = (entry) => {
  const scope = (entry.local_prefix ?? "") + (entry.prefix ?? "");
  return scope ? `${entry.bucket}/${scope}` : entry.bucket;
};
const lagCount = (entry) => (entry.kind === "bucket" ? entry.lag.objects : entry.lag.messages);
const done = (entry) => entry.applied ?? entry.sealed;

/** Whether the entry needs an operator's attention. */
const troubled = (entry) => entry.state === "waiting" || entry.held_deletes || entry.obstacle_count > 0 || isRecent(entry) ||
  isLagging(entry.delivery?.state) || entry.standby_ready === false || (entry.consumers ?? []).some(needsAttention);

/** Whether its last error is shown in the overview. Older ones are in the details. */
const isRecent = (entry) => entry.last_error !== null && !(now() - seconds(entry.last_error_at) > RECENT);

const ACTIVE_SITES = {
  here: "active here", source: "active at the source", both: "active at both sites", neither: "active at neither site", unknown: "active site unknown",
};
const needsAttention = (consumer) =>
  consumer.role === "unsupported" || consumer.pinned_by !== null || consumer.ready === false || !["here", "source"].includes(consumer.active);

function consumerSummary({ role, active, ready, next_sequence: next, age_seconds: age, reason }) {
  const parts = [role, ACTIVE_SITES[active] ?? ACTIVE_SITES.unknown];
  if (typeof ready === "boolean") parts.push(ready ? "standby ready" : "standby not ready");
  if (next !== null) parts.push(`next sequence ${count(next)}`);
  if (age !== null) parts.push(`position is ${duration(age)} old`);
  return parts.join(", ") + (reason ? `; ${reason}` : "");
}

/** The first few consumers, those that need attention first. The details list all of them. */
function consumerNotes(consumers) {
  const shown = [...consumers].sort((a, b) => needsAttention(b) - needsAttention(a)).slice(0, 5);
  const notes = shown.map((one) => ({ id: `consumer-${one.name}`, level: needsAttention(one) ? "warn" : "past", lead: "Consumer", text: `${one.name}: ${consumerSummary(one)}` }));
  const rest = consumers.length - shown.length;
  return rest ? [...notes, { id: "consumers", level: "past", lead: "Consumers", text: `${count(rest)} more in the details` }] : notes;
}

function entryNotes(entry) {
  const notes = [];
  if (entry.waits_for && !isExplained(entry, entry.waits_for, entry.code)) {
    notes.push({ id: "waits", level: "warn", lead: "Waiting", text: withNames(entry.waits_for), remedy: entry.remedy });
  }
  if (entry.held_deletes && !["deletes-held", "overwrites-held"].includes(entry.code)) {
    notes.push({
      id: "deletes", level: "warn", lead: "Deletes are held",
      text: "a mass delete at the source needs an operator's confirmation. Nothing is deleted here.",
      remedy: `to confirm, run: rhio confirm-deletes ${shellOperand(bucketPath(entry) ?? entry.label ?? entry.name)}`,
    });
  }
  if (entry.move) {
    const { freed_objects, freed_bytes, waiting_objects, waiting_for } = entry.move;
    const waiting = waiting_objects ? `; ${count(waiting_objects)} ${waiting_for.length ? `waiting for ${waiting_for.join(", ")}` : "left"}` : "";
    notes.push({ id: "move", level: "past", lead: "Moved", text: `${count(freed_objects)} (${bytes(freed_bytes)}) since the start${waiting}` });
  }
  if (entry.held_back?.undecided || entry.held_back?.invalid) {
    notes.push({ id: "held", level: "warn", lead: "Objects held back", text: `${count(entry.held_back.undecided)} undecided, ${count(entry.held_back.invalid)} invalid` });
  }
  for (const [index, one] of (entry.notices ?? []).entries()) {
    notes.push({ id: `notice-${index}`, level: "warn", lead: "Notice", text: one.problem, remedy: one.remedy });
  }
  for (const [index, one] of (entry.handover?.reasons ?? []).entries()) {
    notes.push({ id: `handover-${index}`, level: "warn", lead: `Awaiting handover: ${count(one.count)}`, text: withNames(one.problem), remedy: one.remedy });
  }
  for (const [index, one] of entry.obstacles.slice(0, 3).entries()) {
    if (!isListed(one.problem)) notes.push({ id: `obstacle-${index}`, level: "warn", lead: "Not replicated", text: one.problem, remedy: one.remedy });
  }
  // A past connection failure is the peer's, not that of each of its subscriptions.
  const told = entry.obstacles.some((one) => one.problem === entry.last_error) || LINK_ERRORS.includes(entry.last_error_code) ||
    isExplained(entry, entry.last_error, entry.last_error_code);
  if (!told && isRecent(entry) && entry.last_error !== entry.waits_for) {
    notes.push({ id: "error", level: "past", lead: "Last error", time: entry.last_error_at, text: withNames(entry.last_error) });
  }
  return [...notes, ...consumerNotes(entry.consumers ?? [])];
}

function refusals(entry) {
  const reasons = Object.entries(entry.refused_by_reason ?? {}).map(([reason, times]) => `${reason} ${count(times)}`);
  return count(entry.refused) + (reasons.length ? ` (${reasons.join(", ")})` : "");
}

// Of some losses only bounds are known.
function lost(entry, number) {
  if (number !== null) return count(number);
  return `unknown; ${count(entry.losses.at_least)} to ${count(entry.losses.at_most)} lost in total`;
}

function entryFacts(entry) {
  const unit = entry.kind === "bucket" ? ["object", "objects"] : ["message", "messages"];
  const totals = (total) => `${many(total.messages, ...unit)}, ${bytes(total.bytes)}`;
  const position = entry.position;
  const facts = [];
  facts.push(["ID", { code: entry.id }]);
  if (entry.applied) {
    facts.push(["Author", { code: nameAndKey(entry.author_name, entry.author) }],
      ["Served by", { code: nameAndKey(entry.provider_name, entry.provider) ?? "none" }]);
  }
  facts.push(["Log", { code: position?.log ?? null }]);
  facts.push(["Newest operation", position ? (position.operation === null ? "none yet" : count(position.operation)) : null]);
  facts.push(["Log contents", position ? `${many(position.messages, ...(entry.kind === "bucket" ? ["change", "changes"] : unit))}, ${bytes(position.bytes)}` : null]);
  if (entry.kind === "subject") {
    facts.push(["Source sequence", position ? (position.source_sequence === null ? "none yet" : count(position.source_sequence)) : null]);
  }
  facts.push(["Lag in bytes", entry.lag.bytes === null ? null : bytes(entry.lag.bytes)]);
  if (entry.applied) {
    facts.push(["Verified since start", totals(entry.verified)], ["Stored since start", totals(entry.applied)],
      ["Lost at the source", lost(entry, entry.gone)], ["Not replicable", lost(entry, entry.unreplicable)], ["Rejected", refusals(entry)],
      ["Restarted", many(entry.restarts, "time", "times")], ["Last stored", { time: entry.last_progress }]);
  } else {
    facts.push(["Signed since start", totals(entry.sealed)], ["Operations since start", count(entry.sealed_operations)], ["Sent since start", totals(entry.sent)],
      ["Not replicable", lost(entry, entry.unreplicable)], ["Lost before signing or sending", lost(entry, entry.gone)], ["Last signed", { time: entry.last_progress }]);
  }
  if (entry.kind === "bucket") facts.push(["Failed objects", count(entry.obstacle_count)]);
  for (const one of entry.obstacles.slice(3)) facts.push(["Not replicated", one.problem]);
  for (const one of entry.consumers ?? []) facts.push([`Consumer ${one.name}`, consumerSummary(one)]);
  if (entry.waits_for) facts.push(["Waiting for", entry.waits_for]);
  facts.push(["Last error", entry.last_error ?? "none"]);
  if (entry.last_error_at) facts.push(["Last error time", { time: entry.last_error_at }]);
  if (entry.readers) {
    for (const reader of entry.readers) {
      const holds = reader.applied_operation === null ? "no acknowledgement yet" : `acknowledged operation ${count(reader.applied_operation)}`;
      facts.push([`Subscriber ${reader.name ?? key10(reader.public_key)}`, `${holds}; subscribed since ${exactTime.format(new Date(reader.since))}`]);
    }
  }
  return facts;
}

/** The counters start at zero with the daemon, whatever the destination holds. */
function totalWords(entry, unit) {
  const number = done(entry).messages;
  if (!entry.applied) return many(number, ...unit);
  if (entry.kind === "bucket" && entry.bucket === null) return "no local copies";
  return number ? `${many(number, ...unit)} stored since start` : "nothing new since start";
}

class Entries {
  constructor(id) {
    this.section = byId(id);
    this.slots = slots(this.section);
    this.list = new List(this.slots.table, "t-entry", (view) => this.begin(view));
    this.entries = [];
    this.slots.filter.addEventListener("input", () => this.filter());
    this.slots.only.addEventListener("change", () => this.filter());
    this.slots.all.addEventListener("click", () => {
      this.all = !this.all;
      this.filter();
    });
  }

  begin(view) {
    expandable(view);
    commandable(view);
    view.expand = () => { if (!view.slots.details.hidden) showFacts(view.slots.facts, entryFacts(view.entry)); };
    view.ratePlot = new Plot(view.slots["rate-plot"], "Rate", (value) => `${perSecond(value)}/s`);
    view.lagPlot = new Plot(view.slots["lag-plot"], "Lag", (value) => (value === 0 ? "no lag" : `${count(value)} missing`));
  }

  show(entries) {
    this.entries = entries;
    const { slots } = this;
    show(this.section, entries.length > 0);
    text(slots.count, count(entries.length));
    show(slots.tools, entries.length > LONG_LIST);
    this.section.classList.toggle("long", entries.length > LONG_LIST);
    this.filter();
  }

  update(view, entry) {
    const { slots } = view;
    const bucket = entry.kind === "bucket";
    const unit = bucket ? ["object", "objects"] : ["message", "messages"];
    view.entry = entry;
    attribute(view.root, "data-id", entry.id);
    view.root.classList.toggle("quiet", entry.state === "active" && !troubled(entry));
    attribute(slots.state, "data-state", entry.state);
    text(slots.word, STATES[entry.state] ?? entry.state);
    show(slots.why, Boolean(entry.waits_for) && isExplained(entry, entry.waits_for, entry.code));
    text(slots.name, entryName(entry));
    text(slots["toggle-name"], `Details of ${entryName(entry)}`);
    text(slots.source, entry.label && !(entry.pattern && entry.name === ">") ? `${entry.name}: ` : "");
    for (const cell of view.root.querySelectorAll("[colspan]")) attribute(cell, "colspan", entry.applied && status.commands_enabled ? "7" : "6");
    if (entry.applied) {
      const isOnDemand = bucket && entry.bucket === null;
      text(slots.lead, isOnDemand ? "objects fetched on demand" : bucket ? "objects into bucket " : entry.mirror ? "messages into mirror " : "messages into stream ");
      text(slots.local, isOnDemand ? "" : ((bucket ? bucketPath(entry) : entry.stream) ?? "?") + (entry.local_subject ? ` as ${entry.local_subject}` : ""));
      const isForwarded = entry.provider !== null && entry.provider !== entry.author;
      text(slots.middle, isForwarded ? `, from ${entry.author_name ?? key10(entry.author)} through ` : ", from ");
      if (isForwarded) showName(slots.who, entry.provider_name, entry.provider);
      else showName(slots.who, entry.author_name, entry.author);
      this.progress(view, entry);
      showButtons(view);
      expireOutcome(view);
    } else {
      text(slots.lead, bucket ? "objects of this bucket" : "messages of stream ");
      text(slots.local, bucket ? "" : entry.stream ?? "?");
      const subscribers = entry.delivery?.subscribers ?? entry.readers.length;
      text(slots.middle, subscribers ? `, ${many(subscribers, "subscriber", "subscribers")}` : isLagging(entry.delivery?.state) ? "" : ", no subscribers");
    }
    this.measure(view, entry);
    if (entry.applied) this.lag(view, entry, bucket ? ["change", "changes"] : unit);
    else this.delivery(view, entry);
    text(slots.total, totalWords(entry, unit));
    attribute(slots.total, "title", `since the node started: ${bytes(done(entry).bytes)}`);
    if (entry.last_progress) when(slots.progress, entry.last_progress);
    else { when(slots.progress, null); text(slots.progress, "none since start"); }
    showNotes(view, entryNotes(entry));
    view.expand();
  }

  progress({ slots }, { percent_complete: share, seconds_remaining: left }) {
    show(slots.complete, true);
    text(slots.percent, share === null ? "progress unknown" : complete(share));
    slots.percent.classList.toggle("soft", share === null);
    text(slots.remaining, left === null || share === 100 ? "" : `${duration(left)} left`);
    attribute(slots.bar, "value", String(share ?? 0));
  }

  delivery({ slots }, entry) {
    text(slots.lag, deliveryWords(entry.delivery));
    slots.lag.classList.toggle("unknown", isLagging(entry.delivery?.state ?? "unknown"));
    text(slots["lag-under"], lagCount(entry) > 0 ? `${count(lagCount(entry))} not yet published` : "");
    show(slots["lag-plot"], false);
  }

  lag({ slots }, entry, unit) {
    const behind = lagCount(entry), { bytes: missing, seconds: old } = entry.lag;
    text(slots.lag, behind === null ? "unknown" : behind === 0 ? "up to date" : `${count(behind)} ${behind === 1 ? unit[0] : unit[1]}`);
    slots.lag.classList.toggle("unknown", behind === null);
    const parts = [];
    if (behind !== 0 && old !== null) parts.push(duration(old));
    if (behind !== 0 && missing !== null) parts.push(bytes(missing));
    text(slots["lag-under"], parts.join(" · "));
    attribute(slots["lag-under"], "title", parts.length && old !== null ? `The oldest pending item is at most ${duration(old)} old` : null);
  }

  measure(view, entry) {
    const { slots } = view;
    const past = track(entry.id);
    const rate = past.rate("messages"), speed = past.rate("bytes");
    text(slots.rate, rate === null ? "unknown" : `${perSecond(rate)}/s`);
    slots.rate.classList.toggle("unknown", rate === null);
    text(slots["rate-under"], speed === null ? "" : `${bytes(speed)}/s`);
    const begin = plotBegin();
    if (view.drawn !== begin || view.loaded !== historyLoads) {
      Object.assign(view, { drawn: begin, loaded: historyLoads });
      view.ratePlot.draw(past.rates("messages", begin), begin);
      if (entry.applied) view.lagPlot.draw(past.levels("lag", begin), begin);
    }
    attribute(slots["rate-under"], "title", view.ratePlot.peak === null ? null : `at most ${perSecond(view.ratePlot.peak)}/s in the last 5 minutes`);
  }

  filter() {
    const { slots } = this;
    const long = !slots.tools.hidden;
    const words = long ? slots.filter.value.trim().toLowerCase() : "";
    const only = long && slots.only.checked;
    const fits = (entry) => {
      const fields = [entry.label, entry.name, entry.local_subject, entry.stream, bucketPath(entry), entry.author, entry.author_name,
        ...entry.readers.flatMap((reader) => [reader.public_key, reader.name])];
      return (!only || troubled(entry)) && (!words || fields.some((field) => field?.toLowerCase().includes(words)));
    };
    // A row stays while it shows details or a command's outcome.
    const isOpen = (view) => view && !(view.slots.details.hidden && view.slots["outcome-row"].hidden);
    const folded = fold(this.entries, words || only ? fits : (entry) => severity(entry) < HEALTHY || isOpen(this.list.views.get(entry.id)));
    const rows = this.all ? this.entries : folded;
    this.list.show(rows, (entry) => entry.id, (view, entry) => {
      this.update(view, entry);
      show(view.root, fits(entry));
    });
    const shown = rows.filter(fits).length;
    const hidden = this.entries.filter(fits).length - folded.filter(fits).length;
    show(slots.table, rows.length > 0);
    show(slots.fold, hidden > 0);
    text(slots.folded, this.all ? "" : `${count(hidden)} from patterns not shown.`);
    text(slots.all, this.all ? "Show fewer" : "Show all");
    text(slots.shown, words || only ? `${count(shown)} of ${count(this.entries.length)} shown` : "");
  }
}

// ---- Transfers.

const WAYS = { import: "Importing", send: "Sending", receive: "Receiving" };

class Transfers {
  constructor() {
    this.slots = slots(byId("transfers"));
    this.list = new List(this.slots.list, "t-transfer");
    this.gone = new Map();
    this.last = new Map();
  }

  show(transfers) {
    const keyOf = (transfer) => JSON.stringify([transfer.direction, transfer.bucket, transfer.key, transfer.peer, transfer.begun]);
    const present = new Map(transfers.map((transfer) => [keyOf(transfer), transfer]));
    // A finished transfer stays for a moment, so that short ones are seen and rows do not jump.
    for (const [key, transfer] of this.last) {
      if (!present.has(key)) this.gone.set(key, { ...transfer, over: performance.now() });
    }
    this.last = present;
    for (const [key, transfer] of this.gone) {
      if (present.has(key) || performance.now() - transfer.over > LINGER) this.gone.delete(key);
    }
    const all = [...transfers, ...this.gone.values()].sort((a, b) => seconds(a.begun) - seconds(b.begun));
    const shown = all.slice(0, MOST_TRANSFERS);
    text(this.slots.count, transfers.length ? count(transfers.length) : "");
    show(byId("transfers"), shown.length > 0);
    show(this.slots.rest, all.length > shown.length);
    text(this.slots.rest, all.length > shown.length ? `and ${count(all.length - shown.length)} more` : "");
    this.list.show(shown, keyOf, ({ root, slots }, transfer) => this.update(root, slots, transfer));
  }

  update(root, slots, transfer) {
    const { direction, size, done, peer } = transfer;
    root.classList.toggle("over", "over" in transfer);
    attribute(root, "data-direction", direction);
    text(slots.way, WAYS[direction] ?? direction);
    text(slots.key, transfer.key);
    text(slots["bucket-lead"], direction === "send" ? "of bucket " : "into bucket ");
    text(slots.bucket, transfer.bucket);
    text(slots["peer-lead"], peer ? (direction === "send" ? ", to " : ", from ") : "");
    showName(slots.peer, transfer.peer_name, peer);
    const share = size === 0 ? 1 : Math.min(1, done / size);
    slots.bar.max = 1;
    slots.bar.value = share;
    attribute(slots.bar, "aria-label", `${WAYS[direction] ?? direction} ${transfer.key}`);
    text(slots.percent, `${percent(share * 100)} of ${bytes(size)}`);
    const left = transfer.seconds_left === null ? "time left unknown" : `${duration(transfer.seconds_left)} left`;
    text(slots.pace, "over" in transfer ? "ended" : `${bytes(transfer.bytes_per_second)}/s · ${left}`);
  }
}
