// Writes a request as a curl command that is safe to paste into a shell.
import { headersOf, target } from "./api.js";
import { stringify } from "./json.js";
import { caller } from "./session.js";

/**
 * Quotes one shell word. Control and format characters are escaped, so that they cannot act on a terminal.
 * @param {string} word
 */
export function shellQuote(word) {
  if (/^[\w%+,./:@-]+$/.test(word)) return word;
  if (!/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/u.test(word)) return `'${word.replaceAll("'", "'\\''")}'`;
  const escaped = word.replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}'\\!]/gu, character =>
    Array.from(new TextEncoder().encode(character), byte => `\\${byte.toString(8).padStart(3, "0")}`).join(""),
  );
  return `$'${escaped}'`;
}

/**
 * The command reads the token from `MILLRACE_TOKEN`, and never contains it.
 * @param {import("./api.js").Request} request
 */
export function curl(request) {
  const { method = "GET", body } = request;
  const headers = headersOf(request);
  const words = ["curl"];
  if (request.query?.live || headers.Accept === "text/event-stream") words.push("-N");
  if (method === "HEAD") words.push("-I");
  else if (method !== "GET") words.push("-X", shellQuote(method));
  words.push(shellQuote(location.origin + target(request)));
  if (caller.authentication) words.push('-H "Authorization: Bearer $MILLRACE_TOKEN"');
  for (const [name, value] of Object.entries(headers)) {
    if (name.toLowerCase() !== "authorization") words.push("-H", shellQuote(`${name}: ${value}`));
  }
  // Unlike -d and --json, --data-raw does not read a file if the body starts with @.
  if (body !== undefined) words.push("--data-raw", shellQuote(stringify(body)));
  return words.join(" ");
}
