// ---- This node's subscribers. The words match render/subscribers.rs.

/** Each state's style and word. */
const SUBSCRIBER_STATES = {
  behind: ["waiting", "Behind"], unknown: ["waiting", "Unknown"], replicating: ["active", "Replicating"],
  partial: ["active", "Partial copy"], up_to_date: ["active", "Up to date"], not_reading: ["idle", "Not reading"],
};
const subscriberState = (state) => SUBSCRIBER_STATES[state] ?? SUBSCRIBER_STATES.unknown;
const isLagging = (state) => state === "behind" || state === "unknown";

function lagAmount({ messages, objects, bound }) {
  const parts = [messages && many(messages, "message", "messages"), objects && many(objects, "change", "changes")].filter(Boolean);
  return parts.length ? ({ at_least: "at least ", at_most: "up to " }[bound] ?? "") + parts.join(", ") : "none";
}

const lagAndAge = (lag) => lagAmount(lag) + (lag.seconds === null ? "" : `, ${duration(lag.seconds)}`);

/** What the verdict says about subscribers; empty if none needs attention. */
function subscriberSummary({ subscribers = [] }) {
  const [behind, unknown] = ["behind", "unknown"].map((wanted) => subscribers.filter(({ state }) => state === wanted).length);
  const who = (number) => many(number, "subscriber", "subscribers");
  return [behind && `${who(behind)} behind`, unknown && `lag unknown for ${who(unknown)}`].filter(Boolean).join(", ");
}

/** The lag of a publication's slowest subscriber. A leader of an earlier release reports none. */
function deliveryWords(delivery) {
  if (!delivery) return "unknown";
  if (delivery.state === "not_reading") return "–";
  return delivery.lag && delivery.state !== "up_to_date" ? lagAmount(delivery.lag) : subscriberState(delivery.state)[1].toLowerCase();
}

function laggingWords({ name, state, lag }) {
  if (lag === null) return `${name} (cannot be compared now)`;
  return `${name} (${lagAmount(lag)}${state === "behind" ? "" : " not confirmed"})`;
}

function showSubscriber(view, subscriber) {
  const { root, slots } = view;
  const { connected, via, lag, lagging, last_contact: lastContact } = subscriber;
  const [style, word] = subscriberState(subscriber.state);
  attribute(root, "data-key", subscriber.public_key);
  attribute(slots.state, "data-state", style);
  text(slots.word, word);
  showName(slots.name, subscriber.name, subscriber.public_key);
  text(slots.reads, `${count(subscriber.publications)} of ${many(status.publications.length, "publication", "publications")}${via ? `, through ${via}` : ""}`);
  text(slots.link, connected ? "connected" : lastContact ? "" : "none known");
  when(slots.contact, connected ? null : lastContact);
  text(slots.lag, lag ? lagAndAge(lag) : "–");
  const others = subscriber.lagging_count - lagging.length;
  const names = lagging.map(laggingWords).join(", ") + (others ? ` and ${count(others)} more` : "");
  showNotes(view, lagging.length ? [{ id: "lagging", level: "warn", lead: "Affects", text: names }] : []);
}

const subscribersSlots = slots(byId("subscribers"));
const subscriberRows = new List(subscribersSlots.table, "t-subscriber");
let allSubscribers = false;
subscribersSlots.all.addEventListener("click", () => {
  allSubscribers = !allSubscribers;
  showSubscribers(status.subscribers);
});

/** The node sorts the worst first. */
function showSubscribers(subscribers) {
  const hidden = subscribers.slice(MOST_SUBSCRIBERS).map(({ state }) => subscriberState(state)[1].toLowerCase());
  show(byId("subscribers"), subscribers.length > 0);
  text(subscribersSlots.count, count(subscribers.length));
  subscriberRows.show(allSubscribers ? subscribers : subscribers.slice(0, MOST_SUBSCRIBERS), (one) => one.public_key, showSubscriber);
  show(subscribersSlots.fold, hidden.length > 0);
  text(subscribersSlots.folded, allSubscribers ? "" : `${count(hidden.length)} more (${tally(hidden)}) not shown.`);
  text(subscribersSlots.all, allSubscribers ? "Show fewer" : "Show all");
}
