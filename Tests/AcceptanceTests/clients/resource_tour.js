// Sends the steps of resource_tour.py with the generated TypeScript client in the working directory, and prints one
// outcome per line. It then saves a backup as backup.tar.
const { readFileSync, writeFileSync } = require("node:fs");
const client = require(`${process.cwd()}/index.js`);

const camelCase = name => name.replace(/[-_](.)/g, (_, letter) => letter.toUpperCase());
const withFirst = (name, convert) => convert.call(name[0]) + name.slice(1);

async function main([basePath, accessToken]) {
  let sent;
  const middleware = [{ pre: async ({ init }) => void (sent = init.body ?? null) }];
  const configuration = new client.Configuration({ basePath, accessToken, middleware });
  for (const step of JSON.parse(readFileSync(0, "utf8"))) {
    const parameters = {};
    // Appends also have a query parameter named `stream`, so the generator numbers the one in the path.
    const pathNames = step.path_names.map(name => (step.operation === "appendToStream" ? `${name}2` : name));
    pathNames.forEach((name, index) => (parameters[name] = step.path[index]));
    for (const [name, value] of Object.entries(step.query)) parameters[camelCase(name)] = value;
    if (step.body !== null) {
      const name = withFirst(step.body_type ?? "Body", String.prototype.toLowerCase);
      parameters[name] = step.body_type ? client[`${step.body_type}FromJSON`](step.body) : step.body;
    }
    const api = new client[`${withFirst(camelCase(step.tag), String.prototype.toUpperCase)}Api`](configuration);
    const response = await api[`${step.operation}Raw`](parameters).catch(async error => {
      throw new Error(`${step.operation}: ${(await error.response?.text()) ?? error.stack}`);
    });
    const received = await response.raw.clone().text();
    const parsed = received ? await response.value() : null;
    console.log(JSON.stringify({ sent, status: response.raw.status, received, parsed }));
  }
  const backup = await new client.OperationApi(configuration).takeBackup();
  writeFileSync("backup.tar", Buffer.from(await backup.arrayBuffer()));
}

main(process.argv.slice(2));
