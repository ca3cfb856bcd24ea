// A Lambda function URL on loopback, in front of @vercel/fun's implementation of the runtime API. It kills every fifth invocation.
// Arguments: the folder with node_modules, and the function's folder, whose bootstrap writes its process id to the file "pid".
/* global process, Buffer */
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { buffer } from "node:stream/consumers";
import { setTimeout } from "node:timers/promises";

const [modules, code] = process.argv.slice(2);
const { createFunction } = createRequire(`${modules}/`)("@vercel/fun");
const Variables = Object.fromEntries(Object.entries(process.env).filter(([name]) => /^(SKEIN_|DOTNET_|OMP_|NUGET_|HOME$)/.test(name)));
const create = () => createFunction({ Code: { Directory: code }, Handler: "", Runtime: "provided", Environment: { Variables } });

let lambda = await create();
let count = 0;
// One invocation at a time, so that there is one process to kill.
let queue = Promise.resolve();

/**
 * @param {import("node:http").IncomingMessage} request
 * @param {Buffer} body
 * @returns {Promise<{statusCode: number, body: string}>}
 */
async function invoke(request, body) {
  const answer = lambda({
    version: "2.0",
    headers: request.headers,
    requestContext: { http: { method: request.method } },
    body: Buffer.from(body).toString("base64"),
    isBase64Encoded: true,
  });
  if (++count % 5 !== 0) return answer;
  answer.catch(() => {});
  // The result must be the same wherever in the invocation this falls.
  await setTimeout(20);
  process.kill(Number(readFileSync(`${code}/pid`, "utf8")), "SIGKILL");
  lambda = await create();
  return { statusCode: 502, body: "Internal Server Error" };
}

const server = createServer(async (request, response) => {
  const body = await buffer(request).catch(() => Buffer.alloc(0));
  queue = queue
    .then(() => invoke(request, body))
    .catch((error) => ({ statusCode: 502, body: String(error) }))
    .then((answer) => void response.writeHead(answer.statusCode).end(answer.body));
});
server.listen(0, "127.0.0.1", () => console.log(`http://127.0.0.1:${server.address().port}/`));
