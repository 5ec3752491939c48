// ---- Suggested commands. These follow `rhio_core::shell`, and a test compares the two.

const NEEDS_ESCAPE = /[\p{Cc}\p{White_Space}\u00ad\u061c\u180e\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb\u{e0000}-\u{e007f}]/u;

function shellQuoted(value) {
  if (!value.includes("  ") && !NEEDS_ESCAPE.test(value.replaceAll(" ", ""))) return `'${value.replaceAll("'", "'\\''")}'`;
  const octal = (c) => [...new TextEncoder().encode(c)].map((byte) => `\\${byte.toString(8).padStart(3, "0")}`).join("");
  return `$'${[...value].map((c) => (NEEDS_ESCAPE.test(c) || "'\\".includes(c) ? octal(c) : c)).join("")}'`;
}

const shellOperand = (value) => (value.startsWith("-") ? "-- " : "") + shellQuoted(value);
