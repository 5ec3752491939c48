// ---- The object browser. It requests a page only when the user navigates.

const browser = {
  slots: slots(byId("objects")),
  /** The open catalog, or null for the list of catalogs. */
  catalog: null,
  prefix: "",
  glob: "",
  /** The cursor of each page up to the current one. */
  cursors: [""],
  next: null,
  /** Counts requests, so that a late response is dropped. */
  loads: 0,
  /** Aborts the download in progress. */
  download: null,
};

const catalogName = ({ node, author, bucket }) => `${node === author ? author.slice(0, 8) : node}/${bucket}`;

const crumbs = new List(browser.slots.crumbs, "t-crumb", (view) => {
  view.root.firstElementChild.addEventListener("click", () => browse(view.catalog, view.prefix));
});
const objectRows = new List(browser.slots.table, "t-object", (view) => {
  view.slots.open.addEventListener("click", () => browse(view.row.catalog, view.row.prefix));
  view.slots.download.addEventListener("click", () => requestDownload(view.row.object));
});

function browse(catalog, prefix, glob = "") {
  browser.slots.glob.value = glob;
  return loadObjects({ catalog, prefix, glob, cursors: [""] });
}

function catalogUrl({ catalog, prefix, glob, cursors }) {
  if (!catalog) return "api/v1/catalog?limit=1";
  // A pattern searches all folders below the current one.
  const filter = glob ? { glob } : { delimiter: "/" };
  const query = { node: catalog.author, bucket: catalog.bucket, prefix, ...filter, limit: OBJECTS_PER_PAGE, cursor: cursors.at(-1) };
  return `api/v1/catalog?${new URLSearchParams(query)}`;
}

const failureOf = async (response) => `HTTP ${response.status}: ${(await response.json().catch(() => null))?.error ?? response.statusText}`;

/** Shows another page. If that fails, the current one stays. */
async function loadObjects(change) {
  const load = ++browser.loads, { slots } = browser;
  let page = null, error = "";
  attribute(slots.table, "aria-busy", "true");
  try {
    const response = await fetchRead(catalogUrl({ ...browser, ...change }));
    if (response.ok) page = await response.json();
    else error = `Listing failed with ${await failureOf(response)}`;
  } catch (failure) {
    error = `Listing failed: ${failure.name === "TimeoutError" ? "request timed out" : "connection failed"}.`;
  }
  if (load !== browser.loads) return;
  attribute(slots.table, "aria-busy", null);
  text(slots.error, error);
  show(slots.error, page === null);
  if (page === null) return;
  Object.assign(browser, change);
  const hadFocus = byId("objects").contains(document.activeElement);
  showObjects(page);
  // The button that led here may be gone.
  if (hadFocus && !document.activeElement.offsetParent) slots.crumbs.lastElementChild.firstElementChild.focus();
}

function showObjects(page) {
  const { slots, catalog, prefix, glob, cursors } = browser;
  browser.next = catalog ? page.next : null;
  const path = [{ name: "Catalogs", catalog: null, prefix: "" }];
  if (catalog) path.push({ name: catalogName(catalog), catalog, prefix: "" });
  for (const folder of prefix.split("/").slice(0, -1)) path.push({ name: folder || "(empty)", catalog, prefix: `${path.at(-1).prefix}${folder}/` });
  crumbs.show(path, (crumb) => `${crumb.name}:${crumb.prefix}`, (view, crumb, index) => {
    Object.assign(view, { catalog: crumb.catalog, prefix: crumb.prefix });
    text(view.slots.name, crumb.name);
    attribute(view.root.firstElementChild, "aria-current", index === path.length - 1 ? "location" : null);
  });
  const rows = !catalog ? page.catalogs.map((one) => ({ name: catalogName(one), catalog: one, prefix: "" })) : [
    ...page.prefixes.map((folder) => ({ name: folder.slice(prefix.length), catalog, prefix: folder })),
    ...page.objects.map((object) => ({ name: object.key.slice(prefix.length) || object.key, object })),
  ];
  objectRows.show(rows, (row) => row.name, showObject);
  text(slots.empty, !catalog ? "No catalogs." : browser.next ? "No match on this page." : glob ? "No object matches." : "No objects.");
  text(slots.page, `Page ${cursors.length}`);
  attribute(slots.previous, "aria-disabled", cursors.length > 1 ? null : "true");
  attribute(slots.next, "aria-disabled", browser.next ? null : "true");
  show(slots.start, false);
  show(slots.tools, true);
  show(slots.search, catalog !== null);
  show(slots.card, true);
  show(slots.table, rows.length > 0);
  show(slots.empty, rows.length === 0);
  show(slots.pager, cursors.length > 1 || Boolean(browser.next));
}

function showObject(view, row) {
  const { slots } = view, { object } = row;
  view.row = row;
  show(slots.open, !object);
  text(slots.folder, object ? "" : row.name);
  text(slots.key, object ? row.name : "");
  text(slots.size, object ? bytes(object.size) : "");
  attribute(slots.size, "title", object ? many(object.size, "byte", "bytes") : null);
  text(slots.hash, object ? object.hash ?? "the author cannot read it" : "");
  const { node, author } = object ?? row.catalog;
  text(slots.author, node === author ? author.slice(0, 8) : node);
  attribute(slots.author, "title", author);
  when(slots.modified, object?.hash && object.modified);
  text(slots.local, !object ? "" : object.local ? "local" : "remote");
  show(slots.verdict, Boolean(object?.verdict));
  attribute(slots.verdict, "data-state", { valid: "ok", invalid: "failing" }[object?.verdict] ?? "unknown");
  text(slots["verdict-word"], object?.verdict ?? "");
  show(slots.download, Boolean(object?.hash));
  attribute(slots.download, "aria-label", object ? `Download ${visible(row.name)}` : null);
}

function showDownload(message, level = null) {
  const { slots } = browser;
  show(slots["outcome-box"], message !== "");
  attribute(slots["outcome-box"], "data-level", level);
  text(slots.outcome, message);
  text(slots.dismiss, browser.download ? "Cancel" : "Dismiss");
}

function requestDownload(object) {
  if (browser.download) return;
  if (!status.commands_enabled) showDownload("To download from this page, set api.token_file or api.token in the configuration.", "warn");
  else if (object.size > MAX_DOWNLOAD) showDownload(`This page downloads up to ${bytes(MAX_DOWNLOAD)}. Run: rhio get ${object.hash} -o FILE`, "warn");
  else if (token.get() === null) askToDownload(object, "");
  else download(object, token.get());
}

const askToDownload = (object, error) => askForToken("Download", object.key, (secret) => download(object, secret), error);

/** A link cannot send the token, so the content is fetched into a blob, which is only ever saved. */
async function download(object, secret) {
  const { signal } = browser.download = new AbortController();
  showDownload(`Downloading ${object.key} (${bytes(object.size)})…`);
  let outcome;
  try {
    const response = await fetch(`api/v1/content/${encodeURIComponent(object.hash)}`, { headers: authorization(secret), redirect: "error", signal });
    token.set(response.status === 401 ? null : secret);
    if (response.ok) {
      const content = await response.blob(), link = document.createElement("a");
      link.href = URL.createObjectURL(content.slice(0, content.size, "application/octet-stream"));
      link.download = visible(object.key.split("/").at(-1)) || "object";
      link.click();
      setTimeout(() => URL.revokeObjectURL(link.href), COMMAND_TIME_LIMIT);
      outcome = [`Downloaded ${object.key}.`];
    } else {
      outcome = [`Download failed with ${await failureOf(response)}`, "bad"];
      if (response.status === 401) askToDownload(object, outcome[0]);
    }
  } catch {
    outcome = signal.aborted ? [""] : [`Download of ${object.key} failed: the transfer was interrupted.`, "bad"];
  }
  browser.download = null;
  showDownload(...outcome);
}

browser.slots.start.addEventListener("click", () => browse(null, ""));
browser.slots.refresh.addEventListener("click", () => loadObjects({}));
browser.slots.search.addEventListener("submit", (event) => {
  event.preventDefault();
  browse(browser.catalog, browser.prefix, browser.slots.glob.value);
});
browser.slots.previous.addEventListener("click", () => browser.cursors.length > 1 && loadObjects({ cursors: browser.cursors.slice(0, -1) }));
browser.slots.next.addEventListener("click", () => browser.next && loadObjects({ cursors: [...browser.cursors, browser.next] }));
browser.slots.dismiss.addEventListener("click", () => (browser.download ? browser.download.abort() : showDownload("")));
