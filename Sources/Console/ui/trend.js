// Charts of a resource's lag and rates. The server keeps no history of them, so the tab samples its responses.
import { h } from "../core/dom.js";
import { compact } from "../core/format.js";
import { serverNow } from "../core/session.js";
import { chart } from "./chart.js";

/** @typedef {Record<string, string | null | undefined>} Values */
/** @typedef {{time: number, values: Values}} Sample */

const WINDOW_MS = 15 * 60_000;
const RESOURCES_MAX = 20;
/** Closer samples would give noisy rates. */
const INTERVAL_MIN_MS = 2000;
/** A longer time without samples, as in a hidden tab, is a gap in the chart. */
const INTERVAL_MAX_MS = 30_000;

/**
 * The samples of each resource, least recently used first.
 * @type {Map<string, Sample[]>}
 */
const histories = new Map();
/** A page may render one response several times. */
const sampled = new WeakSet();

/**
 * The growth of a counter per second, or null if a value is unknown or the counter was reset.
 * @param {Values[string]} before
 * @param {Values[string]} after
 * @param {number} elapsedMs
 */
export function ratePerSecond(before, after, elapsedMs) {
  if (!before || !after || elapsedMs <= 0 || BigInt(after) < BigInt(before)) return null;
  return (1000 * Number(BigInt(after) - BigInt(before))) / elapsedMs;
}

/** @param {{name: string, created_at?: string}} response @param {Values} values */
function addSample(response, values) {
  const [key, time] = [`${response.name} ${response.created_at}`, serverNow()];
  const samples = (histories.get(key) ?? []).filter(sample => time - sample.time < WINDOW_MS);
  const elapsedMs = time - (samples.at(-1)?.time ?? 0);
  if (!sampled.has(response) && elapsedMs >= INTERVAL_MIN_MS) {
    if (samples.length > 0 && elapsedMs > INTERVAL_MAX_MS) samples.push({ time: time - 1, values: {} });
    samples.push({ time, values });
  }
  sampled.add(response);
  histories.delete(key);
  histories.set(key, samples);
  if (histories.size > RESOURCES_MAX) histories.delete([...histories.keys()][0]);
  return samples;
}

/**
 * Samples a response, and returns the charts of all samples of its resource.
 * @param {{name: string, created_at?: string}} response
 * @param {Values[string] | false} lag False if the resource has no lag.
 * @param {Values} counters One or two counters of records, by their titles.
 */
export function trendCharts(response, lag, counters) {
  const samples = addSample(response, { ...counters, lag: lag || null });
  const common = { times: samples.map(({ time }) => time), format: compact, note: "While this page is open" };
  const lags = samples.map(({ values }) => (values.lag ? Number(values.lag) : null));
  const rates = Object.keys(counters).map(title => ({
    title,
    values: samples.map(({ time, values }, index) =>
      index ? ratePerSecond(samples[index - 1].values[title], values[title], time - samples[index - 1].time) : null,
    ),
  }));
  return h(
    "div",
    { class: "charts trends" },
    lag !== false && chart({ ...common, title: "Lag", series: [{ title: "Records", values: lags }] }),
    chart({ ...common, title: "Records per second", series: rates }),
  );
}
