// Finds the streams that a resource reads and writes.

/**
 * The outputs of a view do not include its own stream of changes.
 * @param {string} type
 * @param {Record<string, any>} resource As the API returns it.
 * @returns {{inputs: string[], outputs: string[], deadLetters: string[]}}
 */
export function linksOf(type, { stream, streams, inputs, into, dead_letter: deadLetter }) {
  const deadLetters = deadLetter ? [deadLetter.stream] : [];
  if (type === "inbox") return { inputs: [], outputs: [stream], deadLetters };
  if (inputs) return { inputs, outputs: into ? [into] : [], deadLetters };
  if (stream) return { inputs: [stream], outputs: [], deadLetters };
  /** @type {string[]} */
  const outputs = streams?.map((/** @type {{stream: string}} */ one) => one.stream) ?? [];
  return { inputs: [], outputs: [...new Set(outputs)], deadLetters };
}
