// Time series as SVG: a chart with axes that can be read by pointer and keyboard, and a sparkline.
import { h, replace, svg } from "../core/dom.js";
import { TIME_ZONE, localTime } from "../core/format.js";

/** @typedef {{title: string, values: (number | null)[]}} Series A null value leaves a gap. A value between gaps is a dot. */

/** The times of a chart that starts longer ago than this include the date. */
const DATE_AFTER_MS = 12 * 3_600_000;
const WITH_DATE = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short", hour: "2-digit", minute: "2-digit" });

/**
 * Returns the outlines of a series in a box of 100 by 100.
 * @param {(number | null)[]} values
 * @param {(index: number) => number} x
 * @param {number} top
 * @param {number} bottom
 */
function outlines(values, x, top, bottom = 0) {
  const y = (/** @type {number} */ value) => ((100 * (top - value)) / (top - bottom)).toFixed(2);
  /** @type {[string, string][][]} */
  const runs = [[]];
  values.forEach((value, index) => {
    if (value === null) runs.push([]);
    else runs[runs.length - 1].push([x(index).toFixed(2), y(value)]);
  });
  const drawn = runs.filter(run => run.length > 1);
  const dots = runs.filter(run => run.length === 1);
  return [
    svg("path", { class: "area", d: drawn.map(run => `M${run[0][0]},${y(0)}L${run.join("L")}V${y(0)}Z`).join("") }),
    svg("path", { class: "line", d: drawn.map(run => `M${run[0]}L${run.join("L")}`).join("") }),
    svg("path", { class: "dots", d: dots.map(([point]) => `M${point}h0`).join("") }),
  ];
}

/**
 * Screen readers skip the sparkline, so show the current value next to it.
 * @param {number[]} values Oldest first.
 */
export function sparkline(values, slots = 30) {
  const top = Math.max(0, ...values);
  const last = Math.max(slots, values.length) - 1;
  const x = (/** @type {number} */ index) => 100 - (100 * (values.length - 1 - index)) / last;
  return svg(
    "svg",
    { class: "sparkline", viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": true },
    svg("path", { class: "grid", d: "M0,100H100" }),
    top > 0 && outlines(values, x, top),
  );
}

/**
 * Returns a round number that is at least `value`.
 * @param {number} value
 * @param {number} base 1000, or 1024 for sizes.
 * @param {number} smallest Smaller values are treated like this one.
 */
function axisTop(value, base, smallest) {
  const unit = base ** Math.floor(Math.log(Math.max(value || 1, smallest)) / Math.log(base));
  return unit * ([2, 4, 6, 10, 20, 40, 60, 100, 200, 400, 600].find(step => step * unit >= value) ?? base);
}

/**
 * A line chart of one or two series. The legend shows the latest values, or those at the pointer or arrow keys.
 * @param {{title: string, times: number[], series: Series[], format: (value: number) => string, base?: number, note?:
 *   string, smallest?: number, maximum?: number, label?: (index: number) => string}} options `times` are milliseconds
 *   since 1970, or other numbers that `label` describes, in ascending order. The axis does not zoom in on values below
 *   `smallest`, and ends at `maximum` if that is set.
 */
export function chart({ title, times, series, format, base = 1000, note, smallest = 1, maximum, label }) {
  const last = times.length - 1;
  const all = series.flatMap(({ values }) => values.map(value => value ?? 0));
  const [low, high] = [Math.min(0, ...all), Math.max(0, ...all)];
  const bottom = low < 0 ? -axisTop(-low, base, smallest) : 0;
  const top = maximum ?? (low < 0 && high === 0 ? 0 : axisTop(high, base, smallest));
  const x = (/** @type {number} */ index) =>
    last > 0 ? (100 * (times[index] - times[0])) / (times[last] - times[0]) : 100;
  const needsDate = Date.now() - times[0] > DATE_AFTER_MS;
  const timeText = (/** @type {number} */ ms) => (needsDate ? WITH_DATE.format(ms) : localTime(ms).slice(11, 19));
  const clock = label ?? ((/** @type {number} */ index) => timeText(times[index]));
  const reading = (/** @type {number | null | undefined} */ value) => (typeof value === "number" ? format(value) : "–");
  const legend = (/** @type {number} */ index) =>
    series.map(({ title: name, values }, number) =>
      h("span", { class: `series-${number}` }, h("i"), `${name} `, h("strong", null, reading(values[index]))),
    );
  const spoken = (/** @type {number} */ index) =>
    `${clock(index)}: ${series.map(({ title: name, values }) => `${name} ${reading(values[index])}`).join(", ")}`;

  /** @param {Element} plot @param {number | null} index Null returns to the latest values. */
  function select(plot, index) {
    const shown = Math.max(0, Math.min(last, index ?? last));
    const place = plot.closest("figure")?.querySelector(".legend");
    if (place) replace(place, legend(shown), index !== null && h("span", null, clock(shown)));
    plot.querySelector(".cursor")?.setAttribute("d", index === null ? "" : `M${x(shown)},0V100`);
    plot.setAttribute("aria-valuenow", String(shown));
    plot.setAttribute("aria-valuetext", spoken(shown));
  }

  /** @param {PointerEvent & {currentTarget: Element}} event */
  function onpointermove({ currentTarget, clientX }) {
    const { left, width } = currentTarget.getBoundingClientRect();
    const distances = times.map((_, index) => Math.abs(x(index) - (100 * (clientX - left)) / width));
    select(currentTarget, distances.indexOf(Math.min(...distances)));
  }

  /** @param {KeyboardEvent & {currentTarget: Element}} event */
  function onkeydown(event) {
    const step = { ArrowLeft: -1, ArrowRight: 1, Home: -last, End: last }[event.key];
    if (step === undefined) return;
    event.preventDefault();
    select(event.currentTarget, Number(event.currentTarget.getAttribute("aria-valuenow")) + step);
  }

  const reset = (/** @type {{currentTarget: Element}} */ event) => select(event.currentTarget, null);
  return h(
    "figure",
    { class: "chart card" },
    h(
      "figcaption",
      null,
      h("h3", null, title),
      h("span", { class: "muted small" }, note),
      h("div", { class: "legend" }, legend(last)),
    ),
    last < 1
      ? h("p", { class: "chart-empty muted" }, "Collecting data…")
      : [
          h(
            "div",
            { class: "y-axis", "aria-hidden": true },
            [top, (top + bottom) / 2, bottom].map(value => h("span", null, format(value))),
          ),
          h(
            "div",
            {
              class: "plot",
              tabindex: 0,
              role: "slider",
              "aria-label": label ? title : `${title} over time`,
              "aria-valuemin": 0,
              "aria-valuemax": last,
              "aria-valuenow": last,
              "aria-valuetext": spoken(last),
              onpointermove,
              onkeydown,
              onpointerleave: reset,
              onblur: reset,
            },
            svg(
              "svg",
              { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": true },
              svg("path", { class: "grid", d: "M0,0H100M0,50H100M0,100H100" }),
              series
                .map(({ values }, number) => svg("g", { class: `series-${number}` }, outlines(values, x, top, bottom)))
                .reverse(),
              svg("path", { class: "cursor", d: "" }),
            ),
          ),
          h(
            "div",
            { class: "x-axis", "aria-hidden": true },
            [clock(0), !label && TIME_ZONE, clock(last)].map(text => h("span", null, text)),
          ),
        ],
  );
}
