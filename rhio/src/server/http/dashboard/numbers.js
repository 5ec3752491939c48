// ---- Number formats. They match render/numbers.rs, and a browser test compares the two.

const grouped = new Intl.NumberFormat("en");
const count = (n) => grouped.format(n);
const many = (n, one, more) => `${count(n)} ${n === 1 ? one : more}`;

/** Like toFixed, but an exact tie rounds to even, as in Rust. */
function fixed(value, digits) {
  const isTie = (value * 2 ** (digits + 1)) % 2 === 1;
  return (isTie ? (2 * Math.round((value * 10 ** digits) / 2)) / 10 ** digits : value).toFixed(digits);
}

function bytes(n) {
  let value = Math.round(n), unit = "";
  if (value < 1024) return `${value} B`;
  for (const next of ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"]) {
    if (value < 1023.5) break;
    [value, unit] = [value / 1024, next];
  }
  return `${fixed(value, value < 9.95 ? 1 : 0)} ${unit}`;
}

function perSecond(n) {
  if (!Number.isFinite(n) || n <= 0) return "0";
  return n < 9.95 ? fixed(n, 1) : count(Math.round(n));
}

function duration(s) {
  if (!Number.isFinite(s) || s < 0) return "?";
  if (s > 0 && s < 1) return "< 1 s";
  const [whole, minutes, hours, days] = [1, 60, 3600, 86400].map((unit) => Math.floor(s / unit));
  const pair = (large, unit, small, below) => `${count(large)} ${unit}${small ? ` ${small} ${below}` : ""}`;
  if (days) return pair(days, "d", hours % 24, "h");
  if (hours) return pair(hours, "h", minutes % 60, "min");
  return minutes ? pair(minutes, "min", whole % 60, "s") : `${whole} s`;
}

function roundTrip(s) {
  if (!Number.isFinite(s) || s < 0) return "?";
  const ms = s * 1000;
  return ms < 999.5 ? `${fixed(ms, ms < 9.95 ? 1 : 0)} ms` : `${fixed(ms / 1000, 1)} s`;
}

/** Rounded down, so that 100 % means complete. */
const percent = (value) => `${Math.floor(value)} %`;
/** The node has rounded this one down to a tenth already. */
const complete = (value) => `${value === 100 ? value : fixed(value, 1)} %`;

const exactTime = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "long" });
const clockTime = new Intl.DateTimeFormat(undefined, { timeStyle: "medium" });
const ago = (s) => (s < 1.5 ? "just now" : `${duration(s)} ago`);
