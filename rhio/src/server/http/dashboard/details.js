// ---- Lists of names and values.

/** Each fact is `[label, value]`; a value is a text, `null`, `{ time }`, `{ code }` for what is copied as it is. */
function showFacts(list, facts) {
  const old = new Map([...list.children].map((row) => [row.dataset.label, row]));
  for (const [label, value] of facts) {
    let row = old.get(label);
    if (!row) {
      row = list.appendChild(document.createElement("div"));
      row.dataset.label = label;
      row.append(document.createElement("dt"), document.createElement("dd"));
      text(row.firstChild, label);
    }
    old.delete(label);
    const field = row.lastChild;
    if (value !== null && typeof value === "object" && "time" in value) {
      if (!field.firstElementChild) field.replaceChildren(document.createElement("time"));
      if (value.time) when(field.firstElementChild, value.time);
      else text(field, "never");
    } else if (value !== null && typeof value === "object") {
      row.className = "wide";
      field.className = "mono";
      text(field, value.code ?? "unknown");
    } else {
      text(field, value ?? "unknown");
    }
  }
  for (const row of old.values()) row.remove();
}

function showNotes(view, notes) {
  view.notes ??= new List(view.slots.notes, "t-note");
  view.notes.show(notes, (note) => note.id, ({ root, slots }, note) => {
    attribute(root, "data-level", note.level);
    when(slots.time, note.time);
    const dated = slots.time.hasAttribute("datetime");
    text(slots.lead, note.lead + (dated ? ", " : ":"));
    text(slots.after, dated ? ":" : "");
    text(slots.text, note.text);
    prose(slots.remedy, note.remedy ?? "");
    show(slots["to-do"], Boolean(note.remedy));
  });
  show(view.slots["note-row"], notes.length > 0);
}

function expandable(view) {
  const { toggle, details } = view.slots;
  toggle.addEventListener("click", () => {
    show(details, details.hidden);
    attribute(toggle, "aria-expanded", String(!details.hidden));
    view.expand?.();
  });
}
