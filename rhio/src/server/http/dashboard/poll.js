// ---- Polling the node.

const contact = { failedSince: null, lastAnswer: null, reason: "", pause: POLL, timer: 0, busy: false };
let historyLoads = 0, historyWanted = true;

class Unauthorized extends Error {}

async function ask(path) {
  let answer;
  try {
    answer = await fetchRead(path);
  } catch (error) {
    throw new Error(error.name === "TimeoutError" ? `request timed out after ${TIME_LIMIT / 1000} s` : "connection failed");
  }
  if (wantsToken(answer)) throw new Unauthorized((await answer.json().catch(() => null))?.error ?? "");
  if (!answer.ok) throw new Error(`HTTP status ${answer.status}`);
  try {
    return await answer.json();
  } catch {
    throw new Error("invalid response");
  }
}

function remember(answer) {
  const t = seconds(answer.time);
  for (const entry of [...answer.subscriptions, ...answer.publications]) {
    track(entry.id).add({ t, messages: done(entry).messages, bytes: done(entry).bytes, lag: lagCount(entry), lagSeconds: entry.lag.seconds });
  }
  const ids = new Set([...answer.subscriptions, ...answer.publications].map((entry) => entry.id));
  for (const id of tracks.keys()) if (!ids.has(id)) tracks.delete(id);
}

function loadHistory(history) {
  interval = history.interval_seconds;
  for (const { id, messages, bytes, lag, lag_seconds: lagSeconds } of history.series) {
    track(id).load(messages.map((value, i) => ({
      t: history.newest - (messages.length - 1 - i) * interval,
      messages: value, bytes: bytes[i], lag: lag[i] ?? null, lagSeconds: lagSeconds[i] ?? null,
    })));
  }
  historyLoads += 1;
}

/** Resolves once no pointer is pressed: a row that moves between press and release loses the click. */
let released = Promise.resolve(), release = () => {};
document.addEventListener("pointerdown", () => {
  release();
  released = new Promise((resolve) => {
    release = resolve;
    setTimeout(resolve, LONGEST_PRESS);
  });
});
// The click event follows the release in the same task.
for (const type of ["pointerup", "pointercancel"]) document.addEventListener(type, () => setTimeout(release));

/** A standby without a leader has a status but no history. */
const askHistory = () => ask("api/v1/history").catch(() => null);

async function refresh() {
  const [answer, history] = await Promise.all([ask("api/v1/status"), historyWanted ? askHistory() : null])
    .finally(() => released);
  clock = { at: seconds(answer.time), read: performance.now() };
  // A new process counts from 0 again, so the old one's samples are discarded.
  if (status && status.started !== answer.started) tracks.clear();
  const gap = status && seconds(answer.time) - seconds(status.time) > longestGap();
  if (history) loadHistory(history);
  historyWanted = !history && (historyWanted || gap || (status !== null && status.started !== answer.started));
  status = answer;
  remember(answer);
  render();
}

async function poll() {
  clearTimeout(contact.timer);
  if (contact.busy) return;
  contact.busy = true;
  const begun = performance.now();
  try {
    await refresh();
    const pause = Math.min(SLOWEST_POLL, Math.max(POLL, tracks.size * POLL_PER_ENTRY));
    Object.assign(contact, { failedSince: null, lastAnswer: status.time, pause });
    document.body.removeAttribute("data-stale");
    document.body.removeAttribute("data-bare");
    attribute(byId("live"), "data-live", "yes");
    text(byId("live-text"), "live");
  } catch (error) {
    if (error instanceof Unauthorized) {
      // Polling resumes with the next token.
      Object.assign(contact, { failedSince: null, busy: false });
      signIn(error.message);
      return;
    }
    contact.failedSince ??= performance.now();
    contact.reason = error.message;
    contact.pause = Math.min(contact.pause * 1.6, LONGEST_PAUSE);
    historyWanted = true;
    showSilence();
  }
  contact.busy = false;
  schedule(Math.max(0, contact.pause - (performance.now() - begun)));
}

function schedule(pause) {
  clearTimeout(contact.timer);
  // A hidden tab does not poll.
  if (!document.hidden) contact.timer = setTimeout(poll, pause);
}

/** The node requires the token for its status, or the token was rotated. A node without a token says how to set one. */
function signIn(refusal) {
  const error = refusal.includes("api.token_file") ? `The node says: ${refusal}.`
    : token.get() === null ? "" : "The node refused this token.";
  token.set(null);
  text(byId("verdict-text"), "This node requires its API token");
  show(byId("site"), false);
  text(byId("verdict-more"), "");
  showDisconnected("Sign in", "signed out");
  askForToken("Sign in", "", (secret) => {
    token.set(secret);
    poll();
  }, error);
}

/** The node does not respond. Its last status stays, greyed out. */
function showSilence() {
  const last = contact.lastAnswer;
  text(byId("verdict-text"), last ? `No response from this node since ${clockTime.format(new Date(last))}` : "No response from this node");
  const old = last ? ` The data below is ${duration(Math.max(1, now() - seconds(last)))} old.` : "";
  show(byId("site"), false);
  text(byId("verdict-more"), `The last request failed: ${contact.reason}.${old} Retrying.`);
  showDisconnected("Retry now", "no response");
}

function showDisconnected(action, title) {
  attribute(byId("verdict"), "data-verdict", "gone");
  text(byId("retry"), action);
  show(byId("problems"), false);
  show(byId("problems-more"), false);
  show(byId("retry"), true);
  if (status) document.body.setAttribute("data-stale", "");
  attribute(byId("live"), "data-live", "no");
  text(byId("live-text"), "not connected");
  mark("gone", title);
}

async function copyKey() {
  const button = byId("copy-key");
  try {
    await navigator.clipboard.writeText(status.public_key);
    text(button, "Copied");
  } catch {
    // Browsers give no clipboard to pages over plain HTTP; the key is selected instead, to be copied by hand.
    const field = document.querySelector("#identity dd");
    field.scrollIntoView({ block: "center" });
    getSelection().selectAllChildren(field);
    text(button, document.execCommand("copy") ? "Copied" : "Selected");
  }
  setTimeout(() => text(button, "Copy key"), 2000);
}

byId("copy-key").addEventListener("click", copyKey);
byId("retry").addEventListener("click", poll);
byId("problems-more").addEventListener("click", () => {
  allProblems = !allProblems;
  showVerdict(status);
});
document.addEventListener("visibilitychange", () => {
  if (document.hidden) {
    clearTimeout(contact.timer);
    mark();
    attribute(byId("live"), "data-live", "no");
    text(byId("live-text"), "not updating");
  } else {
    poll();
  }
});
setInterval(() => { if (!document.hidden) tick(); }, 1000);
poll();
