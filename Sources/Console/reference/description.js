// Reads an OpenAPI document: its references, operations, examples and prose.
import { lookUp } from "../core/documents.js";
import { markdown } from "./markdown.js";

/** @typedef {Record<string, any>} Part Any object in the document. */
/**
 * @typedef {object} Operation An operation whose references are resolved.
 * @property {string} id
 * @property {string} method
 * @property {string} path
 * @property {Part} definition
 * @property {Part[]} parameters
 * @property {Part} body
 * @property {[string, Part][]} responses Without the error responses that all operations share.
 */

export class Description {
  /**
   * The schemas that rendered prose links to. Each needs an entry on the page.
   * @type {Set<string>}
   */
  linkedSchemas = new Set();

  /** @param {Part} document */
  constructor(document) {
    this.document = document;
  }

  /**
   * Resolves a reference. Keys next to `$ref` override those of its target.
   * @param {any} node
   * @returns {Part}
   */
  follow(node) {
    if (!node?.$ref) return node || {};
    const { $ref, ...own } = node;
    return { ...this.follow(lookUp(this.document, $ref)), ...own };
  }

  /** @param {string | undefined} text */
  prose(text) {
    return markdown(text, pointer => {
      const target = lookUp(this.document, pointer);
      const [, schema] = /^#\/components\/schemas\/(\w+)$/.exec(pointer) ?? [];
      if (!target || !schema) return target?.operationId;
      this.linkedSchemas.add(schema);
      return `schema-${schema}`;
    });
  }

  /** @param {string} tag @returns {Operation[]} */
  operations(tag) {
    return Object.entries(this.document.paths).flatMap(([path, item]) =>
      Object.entries(item)
        .filter(([, definition]) => definition.tags?.includes(tag))
        .map(([method, definition]) => ({
          id: definition.operationId,
          method: method.toUpperCase(),
          path,
          definition,
          parameters: [...(item.parameters ?? []), ...(definition.parameters ?? [])].map(reference => {
            const parameter = this.follow(reference);
            return { schema: parameter.content?.["text/plain"].schema, ...parameter };
          }),
          body: this.follow(definition.requestBody),
          responses: Object.entries(definition.responses)
            .filter(([, response]) => response.$ref !== "#/components/responses/Problem")
            .map(([code, response]) => /** @type {[string, Part]} */ ([code, this.follow(response)])),
        })),
    );
  }
}

/**
 * The first example of a media type as text, or undefined.
 * @param {Part} media
 */
export function exampleText({ example, examples = {} }, indent = 0) {
  const value = example ?? Object.values(examples)[0]?.value;
  return typeof value === "string" ? value.trimEnd() : JSON.stringify(value, null, indent);
}
