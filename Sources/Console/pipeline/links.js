// Finds the streams that a resource reads and writes.

/**
 * Returns the configured dead-letter stream, or else the one that the server has created for a query.
 * @param {Record<string, any> | undefined} resource
 * @returns {string | undefined}
 */
export function deadLetterStreamOf(resource) {
  return resource?.dead_letter?.stream ?? resource?.rejected_stream;
}

/**
 * The outputs of a view do not include its own stream of changes.
 * @param {string} type
 * @param {Record<string, any>} resource As the API returns it.
 * @returns {{inputs: string[], outputs: string[], deadLetters: string[]}}
 */
export function linksOf(type, resource) {
  const { stream, streams, inputs, into } = resource;
  const deadLetter = deadLetterStreamOf(resource);
  const deadLetters = deadLetter ? [deadLetter] : [];
  if (type === "inbox") return { inputs: [], outputs: [stream], deadLetters };
  if (inputs) return { inputs, outputs: into ? [into] : [], deadLetters };
  if (stream) return { inputs: [stream], outputs: [], deadLetters };
  /** @type {string[]} */
  const outputs = streams?.map((/** @type {{stream: string}} */ one) => one.stream) ?? [];
  return { inputs: [], outputs: [...new Set(outputs)], deadLetters };
}
