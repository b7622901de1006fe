// @ts-nocheck
/* eslint-disable */
"use strict";

/** Reads as much of YAML 1.2 as openapi.yaml is written in: what else there is would be a SyntaxError. */
function readYAML(text) {
  const KEY = /^("(?:[^"\\]|\\.)*"|[^\s"'#&*[\]{},|>-][^:]*(?::\S[^:]*)*):(?: +(.*)|)$/;
  const lines = text.split("\n"), anchors = new Map();
  let at = 0;
  const indentOf = line => line.length - line.trimStart().length;
  const skip = () => { while (at < lines.length && /^\s*(#.*)?$/.test(lines[at])) at++; };
  const fail = why => { throw new SyntaxError(`line ${at + 1}: ${why}`); };

  /** What stands below a key or a dash, from the next line on. */
  function below(indent) {
    skip();
    if (at === lines.length || indentOf(lines[at]) <= indent) return null;
    const own = indentOf(lines[at]);
    const rest = lines[at].slice(own);
    return /^-( |$)/.test(rest) ? sequence(own) : KEY.test(rest) ? mapping(own) : value(rest, indent);
  }

  function mapping(indent) {
    const map = {};
    for (skip(); at < lines.length && indentOf(lines[at]) === indent; skip()) {
      const found = KEY.exec(lines[at].slice(indent));
      if (!found) fail("expected a key");
      map[found[1][0] === '"' ? JSON.parse(found[1]) : found[1]] = value(found[2] ?? "", indent);
    }
    const { "<<": merged, ...own } = map;
    return merged ? { ...merged, ...own } : map;
  }

  function sequence(indent) {
    const items = [];
    for (skip(); at < lines.length && indentOf(lines[at]) === indent; skip()) {
      const rest = lines[at].slice(indent + 2);
      if (/^[\w$-]+:( |$)/.test(rest)) {
        // Its first key stands beside the dash.
        lines[at] = " ".repeat(indent + 2) + rest;
        items.push(mapping(indent + 2));
      } else {
        items.push(value(rest, indent));
      }
    }
    return items;
  }

  /** What begins in this line, behind a key or a dash. */
  function value(rest, indent) {
    const anchor = /^&(\w+) ?/.exec(rest);
    if (anchor) {
      const found = value(rest.slice(anchor[0].length), indent);
      anchors.set(anchor[1], found);
      return found;
    }
    if (/^(#.*)?$/.test(rest)) return at++, below(indent);
    if (rest[0] === "*") {
      at++;
      if (!anchors.has(rest.slice(1))) fail(`unknown alias ${rest}`);
      return anchors.get(rest.slice(1));
    }
    if (/^[|>]-?$/.test(rest)) return at++, literal(rest, indent);
    // Everything else may go on in lines that stand deeper.
    let whole = rest;
    for (at++; at < lines.length && lines[at].trim() && indentOf(lines[at]) > indent; at++) whole += " " + lines[at].trim();
    if (!/^["'{[]/.test(whole)) return scalar(whole.replace(/ #.*/, "").trim());
    const [found, end] = flow(whole, 0);
    if (!/^\s*(#.*)?$/.test(whole.slice(end))) fail("unexpected text after the value");
    return found;
  }

  function literal(kind, indent) {
    const found = [];
    for (; at < lines.length && (!lines[at].trim() || indentOf(lines[at]) > indent); at++) found.push(lines[at]);
    const margin = Math.min(...found.filter(line => line.trim()).map(indentOf));
    const text = found.map(line => line.slice(margin)).join("\n").trimEnd();
    return (kind[0] === ">" ? text.replace(/([^\n])\n(?=[^\n])/g, "$1 ") : text) + (kind[1] ? "" : "\n");
  }

  /** A value in brackets or quotes, or a word among them; with where it ends. */
  function flow(text, start) {
    const space = from => { while (text[from] === " ") from++; return from; };
    let i = space(start);
    if (text[i] === '"') {
      const [quoted] = /^"(?:[^"\\]|\\.)*"/.exec(text.slice(i)) ?? fail("unterminated string");
      return [JSON.parse(quoted), i + quoted.length];
    }
    if (text[i] === "'") {
      const [quoted] = /^'(?:[^']|'')*'/.exec(text.slice(i)) ?? fail("unterminated string");
      return [quoted.slice(1, -1).replaceAll("''", "'"), i + quoted.length];
    }
    if (text[i] === "[" || text[i] === "{") {
      const isList = text[i] === "[", close = isList ? "]" : "}", found = isList ? [] : {};
      for (i = space(i + 1); text[i] !== close; i = space(text[i] === "," ? i + 1 : i)) {
        if (i >= text.length) fail(`missing ${close}`);
        let item;
        [item, i] = flow(text, i);
        i = space(i);
        if (isList) found.push(item);
        else if (text[i] !== ":") fail("expected a colon");
        else [found[item], i] = flow(text, i + 1);
        i = space(i);
        if (text[i] !== "," && text[i] !== close) fail(`expected a comma or ${close}`);
      }
      return [found, i + 1];
    }
    const [word] = /^(?:[^,:\]}]|:(?=\S))+/.exec(text.slice(i)) ?? fail("expected a value");
    return [scalar(word.trim()), i + word.length];
  }

  const words = new Map([["true", true], ["false", false], ["null", null]]);
  const scalar = text => words.has(text) ? words.get(text) : /^-?\d+(\.\d+)?$/.test(text) ? Number(text) : text;
  return below(-1);
}

/** An element with attributes and children; text stays text. */
function make(name, attributes = {}, ...children) {
  const element = document.createElement(name);
  for (const [key, text] of Object.entries(attributes)) element.setAttribute(key, text);
  element.append(...children.flat());
  return element;
}

/**
 * Renders Markdown `code`, **bold**, links, paragraphs and lists. Everything else is shown as text.
 * A link must be an http(s) URL, or a `#/…` pointer for which `anchorOf` returns an element ID. For any other target,
 * only the label is shown.
 */
function markdown(text, anchorOf) {
  function link(label, target) {
    if (/^https?:\/\//.test(target)) return make("a", { href: target, rel: "noreferrer" }, inline(label));
    const anchor = target.startsWith("#/") && anchorOf(target);
    return anchor ? make("a", { href: `#${anchor}` }, inline(label)) : inline(label);
  }
  // `split` puts the captured markup at the odd indexes.
  const inline = part => part.split(/(`[^`]+`|\*\*[^*]+\*\*|\[[^[\]]+\]\([^\s()]+\))/).flatMap((piece, index) =>
    index % 2 === 0 ? piece
      : piece[0] === "`" ? make("code", {}, piece.slice(1, -1))
      : piece[0] === "*" ? make("b", {}, piece.slice(2, -2))
      : link(...piece.slice(1, -1).split("](")));
  return (text ?? "").trim().split(/\n\s*\n/).flatMap(block => {
    const [paragraph, ...items] = block.split(/^- /m);
    return [
      ...(paragraph ? [make("p", {}, inline(paragraph))] : []),
      ...(items.length ? [make("ul", {}, items.map(item => make("li", {}, inline(item))))] : [])];
  });
}

const LOCATIONS = { path: "path parameter", query: "query parameter", header: "header", cookie: "cookie" };

function render(api) {
  const lookUp = pointer => pointer.slice(2).split("/")
    .reduce((node, key) => node?.[key.replaceAll("~1", "/").replaceAll("~0", "~")], api);
  /** Resolves a reference. Keys next to `$ref` override those of its target. */
  const follow = node => {
    if (!node?.$ref) return node ?? {};
    const { $ref, ...own } = node;
    return { ...follow(lookUp($ref)), ...own };
  };
  const nameOf = node => node?.$ref?.startsWith("#/components/schemas/") ? node.$ref.split("/").pop() : "";

  /** The schemas that descriptions link to. Each gets an entry at the end of the page. */
  const linkedSchemas = new Set();
  function anchorOf(pointer) {
    const target = lookUp(pointer), [, schema] = /^#\/components\/schemas\/(\w+)$/.exec(pointer) ?? [];
    if (!target || !schema) return target?.operationId;
    linkedSchemas.add(schema);
    return `schema-${schema}`;
  }
  const prose = text => markdown(text, anchorOf);

  function typeOf(node) {
    const schema = follow(node);
    if (node === true) return "any JSON";
    if (!schema.type && schema.allOf?.[0].$ref) return typeOf({ ...schema.allOf[0], default: schema.default });
    if ("const" in schema) return JSON.stringify(schema.const);
    if (schema.enum) return schema.enum.map(one => JSON.stringify(one)).join(" or ");
    const several = schema.oneOf ?? schema.anyOf;
    if (several) return [...new Set(several.map(typeOf))].join(" or ");
    if (schema.type === "array") {
      const { items } = [schema, ...(schema.allOf ?? [])].find(one => one.items) ?? {};
      return `array of ${items ? typeOf(items) : "any JSON"}`;
    }
    let text = [schema.type ?? (schema.properties ? "object" : "any JSON")].flat().join(" or ");
    if (text === "object" && nameOf(node)) text = nameOf(node);
    if (schema.minimum !== undefined || schema.maximum !== undefined) {
      text += ` ${schema.minimum ?? "…"} to ${schema.maximum ?? "…"}`;
    }
    return schema.default === undefined ? text : `${text} (default: ${JSON.stringify(schema.default)})`;
  }

  /** The fields of an object, wherever it stands in the schema; a row each. */
  function fields(node, above = []) {
    const schema = follow(node), name = nameOf(node);
    if (above.includes(name) || above.length > 6) return [];
    const path = [...above, name || above.length];
    const inner = schema.oneOf ?? schema.anyOf ?? schema.allOf ?? (schema.items ? [schema.items] : []);
    const rows = Object.entries(schema.properties ?? {}).map(([key, value]) =>
      row(key, schema.required?.includes(key), value, follow(value).description, fields(value, path)));
    return [...(rows.length ? [make("table", { class: "fields" }, rows)] : []), ...inner.flatMap(one => fields(one, path))];
  }

  function row(name, isRequired, schema, description, more = [], open = {}) {
    return make("tr", {},
      make("td", {}, name, isRequired ? [" ", make("em", {}, "required")] : []),
      make("td", {}, make("div", { class: "type" }, typeOf(schema)), prose(description),
        more.length ? make("details", open, make("summary", {}, "Fields"), more) : []));
  }

  const exampleOf = ({ example, examples = {} }) => example ?? Object.values(examples)[0]?.value;
  const asText = example => typeof example === "string" ? example.trimEnd() : JSON.stringify(example);
  const quoted = text => `'${text.replaceAll("'", "'\\''")}'`;

  function curl(method, path, parameters, content) {
    const filled = path.replace(/\{(\w+)\}/g, (_, name) =>
      parameters.find(one => one.in === "path" && one.name === name)?.example ?? name);
    const url = location.origin + filled;
    const words = ["curl", method === "get" ? "" : `-X ${method.toUpperCase()}`, /[{}:]/.test(filled) ? quoted(url) : url];
    const [type, example] = Object.entries(content ?? {}).map(([type, one]) => [type, exampleOf(one)])
      .find(([, example]) => example !== undefined) ?? [];
    if (type) {
      words.push(`\\\n  -H 'Content-Type: ${type}' --data-binary ${quoted(asText(example))}`);
    }
    return words.filter(Boolean).join(" ");
  }

  function operation(method, path, item, one) {
    const parameters = [...(item.parameters ?? []), ...(one.parameters ?? [])].map(follow);
    const article = make("article", { id: one.operationId },
      make("h3", {}, one.summary),
      make("div", { class: "path" }, make("b", {}, method.toUpperCase()), " ", path),
      prose(one.description), make("pre", {}, curl(method, path, parameters, follow(one.requestBody).content)));
    if (parameters.length) {
      article.append(make("h4", {}, "Parameters"), make("table", { class: "fields" }, parameters.map(parameter => {
        const tr = row(parameter.name, parameter.required, parameter.schema, parameter.description);
        tr.cells[0].append(make("div", { class: "in" }, LOCATIONS[parameter.in]));
        return tr;
      })));
    }
    const body = follow(one.requestBody);
    if (body.content) {
      article.append(make("h4", {}, "Request body"), ...prose(body.description), make("table", { class: "fields" },
        Object.entries(body.content).map(([type, { schema }]) =>
          row(type, false, schema, follow(schema).description, fields(schema), { open: "" }))));
    }
    // What every failure looks like is said once, at the top.
    const answers = Object.entries(one.responses).filter(([, answer]) => answer.$ref !== "#/components/responses/Problem");
    article.append(make("h4", {}, "Responses"), make("table", { class: "fields" }, answers.map(([status, answer]) => {
      const { description, content = {} } = follow(answer);
      return make("tr", {}, make("td", {}, status), make("td", {}, prose(description), Object.entries(content).map(
        ([type, one]) => make("details", {}, make("summary", {}, type), fields(one.schema),
          exampleOf(one) === undefined ? [] : make("pre", {}, asText(exampleOf(one)))))));
    })));
    return article;
  }

  const problems = Object.entries(api["x-problem-codes"] ?? {}).map(([code, { status, title }]) =>
    make("tr", {}, make("td", {}, code), make("td", {}, `${status}: ${title}`)));
  const content = document.getElementById("content"), index = document.getElementById("index");
  content.append(...prose(api.info.description));
  if (problems.length) {
    content.append(make("details", { id: "problems" }, make("summary", {}, `Error codes (${problems.length})`),
      make("table", { class: "fields" }, problems)));
  }
  for (const { name, description } of api.tags) {
    const title = name[0].toUpperCase() + name.slice(1), links = make("section", {}, make("h2", {}, title));
    content.append(make("h2", { id: name }, title), ...prose(description));
    for (const [path, item] of Object.entries(api.paths)) {
      for (const [method, one] of Object.entries(item)) {
        if (!one.tags?.includes(name)) continue;
        content.append(operation(method, path, item, one));
        links.append(make("a", { href: `#${one.operationId}`, title: `${method.toUpperCase()} ${path}` },
          one.summary));
      }
    }
    index.append(links);
  }
  if (linkedSchemas.size) content.append(make("h2", { id: "schemas" }, "Schemas"));
  for (const name of linkedSchemas) {
    const schema = api.components.schemas[name];
    content.append(make("section", { id: `schema-${name}`, class: "schema" },
      make("h3", {}, name), prose(schema.description), fields(schema)));
  }
}

/** Lists the operations that contain every search word. Those with all the words in their title are listed first. */
function search() {
  const words = document.getElementById("search").value.toLowerCase().split(/\s+/).filter(Boolean);
  const matches = element => words.every(word => element.textContent.toLowerCase().includes(word));
  const best = [];
  for (const link of document.querySelectorAll("#index a")) {
    const isBest = words.length > 0 && matches(link);
    if (isBest) best.push(make("a", { href: link.hash, title: link.title }, link.textContent));
    link.hidden = isBest || !matches(document.getElementById(link.hash.slice(1)));
  }
  for (const section of document.querySelectorAll("#index section")) {
    section.hidden = !section.querySelector("a:not([hidden])");
  }
  document.getElementById("best").replaceChildren(...(best.length ? [make("h2", {}, "Best matches"), ...best] : []));
  document.getElementById("no-results").hidden = !words.length || !!document.querySelector("nav a:not([hidden])");
}
document.getElementById("search").addEventListener("input", search);

const notice = document.getElementById("notice");
fetch("/openapi.yaml").then(async answer => {
  if (!answer.ok) throw new Error(`the server returned status ${answer.status}`);
  render(readYAML(await answer.text()));
  search();
  notice.replaceChildren("This reference is also available as an OpenAPI document: ", make("a", { href: "/openapi.yaml" }, "openapi.yaml"), ".");
  notice.style.color = "inherit";
  document.getElementById(location.hash.slice(1))?.scrollIntoView();
}).catch(error => { notice.textContent = `Cannot display openapi.yaml: ${error.message}`; });
