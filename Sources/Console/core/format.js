// Formats numbers, sizes and times for people. The API's 64-bit integers are strings, and counts of them stay exact.
import { h } from "./dom.js";
import { serverNow } from "./session.js";

/** @typedef {string | number | bigint} Numeric */

const whole = new Intl.NumberFormat("en");
const short = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

/**
 * "1,234,567"
 * @param {Numeric} value
 */
export function count(value) {
  return whole.format(typeof value === "string" ? BigInt(value) : value);
}

/**
 * "1 record" or "2 records"
 * @param {Numeric} value
 * @param {string} noun
 */
export function plural(value, noun, nouns = `${noun}s`) {
  return `${count(value)} ${String(value) === "1" ? noun : nouns}`;
}

/**
 * "1.23M"
 * @param {Numeric} value
 */
export function compact(value) {
  const number = Number(value);
  if (number > 0 && number < 0.05) return "<0.1";
  return short.format(number < 100 ? Math.round(number * 10) / 10 : number);
}

/**
 * "1.5 MiB"
 * @param {Numeric} value
 */
export function bytes(value) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
  let size = Number(value);
  let unit = 0;
  for (; size >= 1023.5 && unit < units.length - 1; unit += 1) size /= 1024;
  return `${Number(size.toFixed(unit > 0 && size < 100 ? 1 : 0))} ${units[unit]}`;
}

/** @type {Record<string, number>} */
const UNIT_MS = { d: 86_400_000, h: 3_600_000, m: 60_000, s: 1000, ms: 1 };

/**
 * Converts a duration of the API, such as "30s", to milliseconds. Returns NaN for other text.
 * @param {string} text
 */
export function durationMs(text) {
  const [, amount, unit] = /^(\d+)(ms|s|m|h|d)$/.exec(text) ?? [];
  return Number(amount) * UNIT_MS[unit];
}

/**
 * "2h 5m"
 * @param {number | string} value Milliseconds, or a duration of the API.
 */
export function duration(value) {
  const ms = Math.round(typeof value === "string" ? durationMs(value) : value);
  const units = Object.entries(UNIT_MS);
  const index = units.findIndex(([, size]) => ms >= size);
  if (index < 0) return "0s";
  const [name, size] = units[index];
  const rest = index < 3 ? Math.floor((ms % size) / units[index + 1][1]) : 0;
  return `${Math.floor(ms / size)}${name}${rest ? ` ${rest}${units[index + 1][0]}` : ""}`;
}

/** The name of the reader's time zone, such as "Europe/Berlin". Show it wherever `localTime` is shown. */
export const TIME_ZONE = Intl.DateTimeFormat().resolvedOptions().timeZone;

/** @param {number} value */
const pad = (value, length = 2) => String(value).padStart(length, "0");

/**
 * "2026-01-31 14:05:09.123" in the reader's time zone.
 * @param {string | number} time
 */
export function localTime(time) {
  const date = new Date(time);
  return (
    `${date.getFullYear()}-${pad(date.getMonth() + 1)}-${pad(date.getDate())} ` +
    `${pad(date.getHours())}:${pad(date.getMinutes())}:${pad(date.getSeconds())}.${pad(date.getMilliseconds(), 3)}`
  );
}

/**
 * "2026-01-31 14:05:09.123 UTC+01:00" in the reader's time zone.
 * @param {string | number} time
 */
export function fullTime(time) {
  const minutes = -new Date(time).getTimezoneOffset();
  const offset = `${minutes < 0 ? "-" : "+"}${pad(Math.floor(Math.abs(minutes) / 60))}:${pad(Math.abs(minutes) % 60)}`;
  return `${localTime(time)} UTC${minutes ? offset : ""}`;
}

/**
 * A `time` element such as "5m ago" or "in 2h", with the full time as its tooltip.
 * @param {string | null | undefined} time
 */
export function ago(time) {
  if (!time) return h("span", { class: "muted" }, "–");
  const ms = serverNow() - Date.parse(time);
  const amount = duration(Math.abs(ms)).split(" ")[0];
  const text = Math.abs(ms) < 2000 ? "just now" : ms > 0 ? `${amount} ago` : `in ${amount}`;
  return h("time", { datetime: time, title: fullTime(time) }, text);
}
