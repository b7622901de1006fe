// Charts of a webhook's success rate and latency, computed from its latest attempts other than test events.
import { call } from "../core/api.js";
import { h } from "../core/dom.js";
import { compact, durationMs, plural } from "../core/format.js";
import { chart } from "../ui/chart.js";
import { view } from "../ui/view.js";
import { pathOf } from "./model.js";

/** @typedef {import("./webhook.js").Attempt} Attempt */

const ATTEMPTS_MAX = 500;
const INTERVALS = 30;
const REFRESH_MS = 15_000;

/** Rounds down, so that 100% means that no attempt failed. */
const percent = (/** @type {number} */ value) => `${Math.floor(value * 10) / 10}%`;
const latency = (/** @type {number} */ ms) => (ms < 1000 ? `${compact(ms)} ms` : `${compact(ms / 1000)} s`);

/** @param {Attempt[]} attempts */
function successRate(attempts) {
  return (100 * attempts.filter(({ status }) => status === "succeeded").length) / attempts.length;
}

/** @param {Attempt[]} attempts @param {number} fraction */
function latencyPercentile(attempts, fraction) {
  const sorted = attempts.map(attempt => durationMs(attempt.latency)).sort((a, b) => a - b);
  return sorted[Math.ceil(fraction * sorted.length) - 1];
}

/** @param {Attempt[]} attempts Must not be empty. */
function charts(attempts) {
  const started = attempts.map(attempt => Date.parse(attempt.started_at));
  const stepMs = Math.ceil((Math.max(...started) - Math.min(...started) + 1) / INTERVALS);
  const intervals = started.map(time => time - (time % stepMs));
  const [first, last] = [Math.min(...intervals), Math.max(...intervals)];
  const times = Array.from({ length: (last - first) / stepMs + 1 }, (_, index) => first + index * stepMs);
  if (times.length < 2) return null;
  const groups = times.map(time => attempts.filter((_, index) => intervals[index] === time));
  /**
   * An interval without attempts is a gap, because a line across it would make one failure look like an outage.
   * @param {(group: Attempt[]) => number} measure
   */
  const perInterval = measure => groups.map(group => (group.length > 0 ? measure(group) : null));
  const basis = `the last ${plural(attempts.length, "attempt")}`;
  return h(
    "div",
    { class: "charts trends" },
    chart({
      title: "Success rate",
      note: `${percent(successRate(attempts))} of ${basis}`,
      times,
      series: [{ title: "Successful", values: perInterval(successRate) }],
      format: percent,
      maximum: 100,
    }),
    chart({
      title: "Latency",
      note: `Median ${latency(latencyPercentile(attempts, 0.5))} in ${basis}`,
      times,
      series: [
        { title: "Median", values: perInterval(group => latencyPercentile(group, 0.5)) },
        { title: "95th percentile", values: perInterval(group => latencyPercentile(group, 0.95)) },
      ],
      format: latency,
    }),
  );
}

/** @param {{name: string}} subscription @param {AbortSignal} signal */
export function webhookCharts(subscription, signal) {
  return view({
    signal,
    everyMs: REFRESH_MS,
    load: loading => call({ path: pathOf(subscription, "/attempts"), query: { page_size: ATTEMPTS_MAX } }, loading),
    render(/** @type {{items: Attempt[]}} */ { items }) {
      const deliveries = items.filter(({ cause }) => cause !== "test");
      return deliveries.length > 0 && charts(deliveries);
    },
  }).node;
}
