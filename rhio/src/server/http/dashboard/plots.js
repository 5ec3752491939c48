// ---- The last five minutes of one entry.

let interval = 1;
const longestGap = () => Math.max(10, 3 * interval);

class Track {
  constructor() {
    this.samples = [];
  }

  /** Replaces the samples up to the end of the node's history. */
  load(samples) {
    const end = samples.at(-1)?.t ?? 0;
    this.samples = samples.concat(this.samples.filter((sample) => sample.t > end));
  }

  add(sample) {
    const last = this.samples.at(-1);
    if (last && sample.t <= last.t) return;
    this.samples.push(sample);
    const oldest = sample.t - SPAN - 2 * longestGap();
    const keep = this.samples.findIndex((old) => old.t >= oldest);
    if (keep > 60) this.samples.splice(0, keep);
  }

  /** The rate per second over the last seconds; `null` while it is unknown. */
  rate(field) {
    const last = this.samples.at(-1);
    if (!last || now() - last.t > longestGap()) return null;
    const first = this.samples.find((sample) => sample.t >= last.t - Math.max(5, 2 * interval) - 0.5);
    if (first === last || last[field] < first[field]) return null;
    return (last[field] - first[field]) / (last.t - first.t);
  }

  /** Rates of a counter, one for each point of the plot; `null` where they are not known. */
  rates(field, begin) {
    const sum = new Array(SPAN / STEP).fill(0), covered = new Array(SPAN / STEP).fill(0);
    for (let i = 1; i < this.samples.length; i += 1) {
      const a = this.samples[i - 1], b = this.samples[i];
      // A counter that decreased was reset.
      if (b.t - a.t > longestGap() || b[field] < a[field]) continue;
      const rate = (b[field] - a[field]) / (b.t - a.t);
      const from = Math.max(0, Math.floor((a.t - begin) / STEP)), to = Math.min(sum.length - 1, Math.floor((b.t - begin) / STEP));
      for (let point = from; point <= to; point += 1) {
        const overlap = Math.min(b.t, begin + (point + 1) * STEP) - Math.max(a.t, begin + point * STEP);
        sum[point] += rate * overlap;
        covered[point] += overlap;
      }
    }
    return sum.map((amount, point) => (covered[point] > STEP / 4 ? amount / covered[point] : null));
  }

  /** Highest values, one for each point of the plot; `null` where they are not known. */
  levels(field, begin) {
    const points = new Array(SPAN / STEP).fill(null);
    let last = null;
    for (const sample of this.samples) {
      const value = sample[field];
      const point = Math.floor((sample.t - begin) / STEP);
      // Points between two samples keep the value of the first.
      if (last && last.value !== null && sample.t - last.t <= longestGap()) {
        for (let gap = Math.max(0, last.point + 1); gap < Math.min(point, points.length); gap += 1) points[gap] = last.value;
      }
      if (value !== null && point >= 0 && point < points.length) points[point] = Math.max(points[point] ?? 0, value);
      last = { t: sample.t, value, point };
    }
    return points;
  }
}

const tracks = new Map();
const track = (id) => tracks.get(id) ?? tracks.set(id, new Track()).get(id);

// ---- Plots.

const SVG = "http://www.w3.org/2000/svg", HEIGHT = 100;

class Plot {
  /** `unit` formats a value; `what` names it for screen readers. */
  constructor(box, what, unit) {
    this.svg = document.createElementNS(SVG, "svg");
    attribute(this.svg, "viewBox", `0 0 ${SPAN / STEP} ${HEIGHT}`);
    attribute(this.svg, "preserveAspectRatio", "none");
    attribute(this.svg, "role", "img");
    this.parts = {};
    for (const part of ["base", "area", "line", "mark"]) {
      this.parts[part] = this.svg.appendChild(document.createElementNS(SVG, "path"));
      attribute(this.parts[part], "class", part);
    }
    attribute(this.parts.base, "d", `M0 ${HEIGHT}H${SPAN / STEP}`);
    box.replaceChildren(this.svg);
    Object.assign(this, { box, what, unit, values: [], begin: 0 });
    box.addEventListener("pointermove", (event) => this.point(event));
    box.addEventListener("pointerleave", () => this.leave());
  }

  draw(values, begin) {
    Object.assign(this, { values, begin });
    const known = values.filter((value) => value !== null);
    const peak = known.length ? Math.max(...known) : null;
    const y = (value) => (HEIGHT - (peak ? (value / peak) * (HEIGHT - 4) : 0)).toFixed(1);
    let line = "", area = "";
    for (let i = 0; i < values.length; i += 1) {
      if (values[i] === null) continue;
      let end = i;
      while (end + 1 < values.length && values[end + 1] !== null) end += 1;
      // A point is drawn in the middle of its interval. The first and last of a run extend to the edges of theirs.
      const steps = [`${i} ${y(values[i])}`];
      for (let point = i; point <= end; point += 1) steps.push(`${point + 0.5} ${y(values[point])}`);
      steps.push(`${end + 1} ${y(values[end])}`);
      line += `M${steps.join("L")}`;
      area += `M${i} ${HEIGHT}L${steps.join("L")}L${end + 1} ${HEIGHT}Z`;
      i = end;
    }
    attribute(this.parts.line, "d", line);
    attribute(this.parts.area, "d", area);
    const latest = known.length ? values.findLast((value) => value !== null) : null;
    attribute(this.svg, "aria-label", peak === null
      ? `${this.what} over the last 5 minutes: unknown`
      : `${this.what} over the last 5 minutes: at most ${this.unit(peak)}, last ${this.unit(latest)}`);
    this.box.classList.toggle("flat", peak === 0);
    this.peak = peak;
  }

  point(event) {
    const box = this.box.getBoundingClientRect();
    const point = Math.min(this.values.length - 1, Math.max(0, Math.floor(((event.clientX - box.left) / box.width) * this.values.length)));
    if (!this.values.length) return;
    const value = this.values[point];
    const at = clockTime.format(new Date((this.begin + (point + 0.5) * STEP) * 1000));
    const tip = byId("tip");
    text(tip, `${at}: ${value === null ? "unknown" : this.unit(value)}`);
    show(tip, true);
    attribute(this.parts.mark, "d", `M${point + 0.5} 0V${HEIGHT}`);
    const width = tip.offsetWidth, page = document.documentElement.clientWidth;
    const left = Math.min(page - width - 6, Math.max(6, event.clientX - width / 2));
    tip.style.transform = `translate(${left + window.scrollX}px, ${box.top + window.scrollY - tip.offsetHeight - 5}px)`;
  }

  leave() {
    show(byId("tip"), false);
    attribute(this.parts.mark, "d", "");
  }
}

const plotBegin = () => Math.floor(now() / STEP) * STEP - SPAN;
