// ---- Commands. The token is kept in this tab's session storage and sent only in the Authorization header.

const VERBS = { pause: "Pause", resume: "Resume", resync: "Resync" };

const token = {
  // Several nodes can share an origin behind a reverse proxy.
  item: `rhio-token:${location.pathname}`,
  value: null,
  get() {
    try { return this.value ?? sessionStorage.getItem(this.item); } catch { return null; }
  },
  set(value) {
    this.value = value;
    try {
      if (value === null) sessionStorage.removeItem(this.item);
      else sessionStorage.setItem(this.item, value);
    } catch {
      // Storage is blocked: the token lasts until the page is reloaded.
    }
    show(byId("forget-token"), value !== null);
  },
};

/** Header values are bytes. */
const authorization = (secret) => ({ Authorization: `Bearer ${String.fromCharCode(...new TextEncoder().encode(secret))}` });

/** Whether the node has refused a read. Until then reads carry no token, which would displace a proxy's credentials. */
let readsNeedToken = false;

const wantsToken = (response) => response.status === 401 && /^Bearer/.test(response.headers.get("WWW-Authenticate"));

/** Requests status or a listing. */
async function fetchRead(path) {
  const secret = readsNeedToken ? token.get() : null;
  const credentials = secret === null ? {} : { headers: authorization(secret), redirect: "error" };
  const response = await fetch(path, { ...credentials, cache: "no-store", signal: AbortSignal.timeout(TIME_LIMIT) });
  if (!wantsToken(response)) return response;
  readsNeedToken = true;
  return token.get() === secret ? response : fetchRead(path);
}

/** Resolves to `{ code, message }`; the code is the HTTP status, or 0 without a response. */
async function send(id, command, secret) {
  let answer;
  try {
    answer = await fetch(`api/v1/subscriptions/${encodeURIComponent(id)}/${command}`, {
      method: "POST", headers: authorization(secret), redirect: "error", signal: AbortSignal.timeout(COMMAND_TIME_LIMIT),
    });
  } catch (error) {
    const why = error.name === "TimeoutError" ? `request timed out after ${COMMAND_TIME_LIMIT / 1000} s` : "connection failed";
    return { code: 0, message: `${VERBS[command]} was not confirmed: ${why}. Check the state before you retry.` };
  }
  const body = await answer.json().catch(() => null);
  const message = answer.ok ? withNames(String(body?.message ?? "Done."))
    : `${VERBS[command]} failed with HTTP ${answer.status}: ${body?.error ?? answer.statusText}`;
  return { code: answer.status, message };
}

function showOutcome(view, message, level) {
  const { slots } = view;
  view.confirmed = null;
  show(slots["outcome-row"], message !== "");
  attribute(slots["outcome-box"], "data-level", level);
  text(slots.outcome, message);
}

/** Removes the confirmation of a pause or resume once another client has undone it. */
function expireOutcome(view) {
  if (!view.confirmed) return;
  const holds = (view.entry.state === "paused") === (view.confirmed.command === "pause");
  if (holds) view.confirmed.seen = true;
  else if (view.confirmed.seen) showOutcome(view, "", null);
}

function showButtons({ slots, entry, running }) {
  const verb = VERBS[entry.state === "paused" ? "resume" : "pause"];
  text(slots.pause, verb);
  for (const [button, label] of [[slots.pause, verb], [slots.resync, VERBS.resync]]) {
    attribute(button, "aria-label", `${label} ${entryName(entry)}`);
    // `disabled` would drop the focus.
    attribute(button, "aria-disabled", running ? "true" : null);
  }
}

async function run(view, command, secret) {
  view.running = true;
  showButtons(view);
  showOutcome(view, `${VERBS[command]} in progress…`, null);
  const { code, message } = await send(view.entry.id, command, secret);
  if (code === 401) {
    token.set(null);
    askToRun(view, command, message);
  } else if (code !== 0) token.set(secret);
  showOutcome(view, message, code === 200 ? null : "bad");
  if (code === 200 && command !== "resync") view.confirmed = { command, seen: false };
  view.running = false;
  showButtons(view);
  poll();
}

/** Takes the token that the dialog asks for. */
let pending = null;

const askToRun = (view, command, error) => askForToken(VERBS[command], entryName(view.entry), (secret) => run(view, command, secret), error);

function askForToken(action, name, proceed, error) {
  const dialog = byId("token-dialog"), { verb, target, submit } = slots(dialog);
  // A late 401 must not change the command that the user is confirming.
  if (dialog.open) return;
  pending = proceed;
  text(verb, action);
  text(target, name);
  text(submit, action);
  text(byId("token-error"), error);
  show(byId("token-error"), error !== "");
  dialog.showModal();
}

function commandable(view) {
  const on = (button, command) => button.addEventListener("click", (event) => {
    // The second click of a double click would undo the first.
    if (view.running || event.detail > 1) return;
    const secret = token.get();
    if (secret === null) askToRun(view, command(), "");
    else run(view, command(), secret);
  });
  on(view.slots.pause, () => (view.entry.state === "paused" ? "resume" : "pause"));
  on(view.slots.resync, () => "resync");
  view.slots.dismiss.addEventListener("click", () => {
    showOutcome(view, "", null);
    view.slots.pause.focus();
  });
}

byId("token-form").addEventListener("submit", (event) => {
  event.preventDefault();
  const secret = byId("token").value.trim();
  byId("token").value = "";
  byId("token-dialog").close();
  pending(secret);
});
byId("token-cancel").addEventListener("click", () => byId("token-dialog").close());
byId("token-dialog").addEventListener("close", () => { if (!byId("token-dialog").open) byId("token").value = ""; });
byId("forget-token").addEventListener("click", () => {
  token.set(null);
  // A reload also discards what the token has shown.
  if (readsNeedToken) location.reload();
});
show(byId("forget-token"), token.get() !== null);
