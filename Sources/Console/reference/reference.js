// The entry point of the API reference: renders openapi.yaml, and searches its operations.
import { ApiError, call } from "../core/api.js";
import { h, replace } from "../core/dom.js";
import { caller, refreshCaller } from "../core/session.js";
import { applyTheme } from "../core/theme.js";
import { errorState, loadingState } from "../ui/view.js";
import { Description } from "./description.js";
import { fieldTables } from "./fields.js";
import { operationArticle } from "./operation.js";
import { parseYAML } from "./yaml.js";

const [content, index, best, noResults, searchField] = ["content", "index", "best", "no-results", "search"].map(
  id => /** @type {HTMLInputElement} */ (document.getElementById(id)),
);

/** @param {Description} api */
function render(api) {
  const { info, tags, components, "x-problem-codes": codes } = api.document;
  replace(
    content,
    api.prose(info.description),
    h(
      "details",
      { id: "problems" },
      h("summary", null, `Error codes (${Object.keys(codes).length})`),
      h(
        "table",
        { class: "fields" },
        Object.entries(codes).map(([code, problem]) =>
          h("tr", null, h("td", null, code), h("td", null, `${problem.status}: ${problem.title}`)),
        ),
      ),
    ),
  );
  replace(index);
  for (const { name, description } of tags) {
    const title = name[0].toUpperCase() + name.slice(1);
    const operations = api.operations(name);
    content.append(
      h("h2", { id: name }, title),
      h("div", null, api.prose(description)),
      ...operations.map(one => operationArticle(api, one)),
    );
    index.append(
      h(
        "section",
        null,
        h("h2", null, title),
        operations.map(one =>
          h("a", { href: `#${one.id}`, title: `${one.method} ${one.path}` }, one.definition.summary),
        ),
      ),
    );
  }
  content.append(h("h2", { id: "schemas" }, "Schemas"));
  // Rendering a schema can add further schemas to the set.
  for (const name of api.linkedSchemas) {
    const schema = components.schemas[name];
    content.append(
      h(
        "section",
        { id: `schema-${name}`, class: "card" },
        h("h3", null, name),
        api.prose(schema.description),
        fieldTables(api, schema),
      ),
    );
  }
}

/** Lists the operations that contain every search word. Those with all the words in their title are listed first. */
function search() {
  const words = searchField.value.toLowerCase().split(/\s+/).filter(Boolean);
  /** @param {Element | null} element */
  const matches = element => words.every(word => element?.textContent?.toLowerCase().includes(word));
  const links = [...index.querySelectorAll("a")];
  const titleMatches = links.filter(link => words.length > 0 && matches(link));
  for (const link of links)
    link.hidden = titleMatches.includes(link) || !matches(document.getElementById(link.hash.slice(1)));
  for (const section of index.querySelectorAll("section")) section.hidden = !section.querySelector("a:not([hidden])");
  replace(
    best,
    titleMatches.length > 0 && [
      h("h2", null, "Best matches"),
      titleMatches.map(link => h("a", { href: link.hash, title: link.title }, link.textContent)),
    ],
  );
  noResults.hidden = words.length === 0 || titleMatches.length > 0 || links.some(link => !link.hidden);
}

/** The reference is public. The caller decides only whether commands and requests need a token. */
async function identifyCaller() {
  await refreshCaller().catch(error => (caller.authentication = error instanceof ApiError && error.status === 401));
}

async function start() {
  replace(content, loadingState());
  try {
    const [text] = await Promise.all([call({ path: "/openapi.yaml" }), identifyCaller()]);
    render(new Description(parseYAML(text)));
    search();
    document.getElementById(location.hash.slice(1))?.scrollIntoView();
  } catch (error) {
    replace(content, errorState(error, start));
  }
}

applyTheme();
searchField.addEventListener("input", search);
start();
