// The HTTP/2 server and client of protocol_peers.py. Node.js sends and follows GOAWAY.
const http2 = require("node:http2");
const [role, port, host] = process.argv.slice(2);
const BODY = "-".repeat(50000);

function serve() {
  const sessions = new Set();
  const server = http2.createServer((request, response) => {
    response.write(process.env.PYSWARM_TASK_ID);
    setTimeout(() => response.end(BODY), 200); // so that most stops find an answer in progress
  });
  server.on("session", (session) => sessions.add(session)).listen(port, "0.0.0.0");
  process.on("SIGTERM", () => [server, ...sessions].forEach((one) => one.close()));
}

// Prints one line for each answer: the task's id, or the error.
async function call() {
  for (let session; ; ) {
    if (!session || session.closed || session.destroyed) {
      session = http2.connect(`http://${host}:${port}`).on("error", () => {});
    }
    const stream = session.request({ ":path": "/" });
    let text = "";
    try {
      for await (const part of stream) text += part;
      console.log(text.endsWith(BODY) ? text.slice(0, -BODY.length) : `error: ${text.length} bytes`);
    } catch (error) {
      // A request that crosses a GOAWAY was not processed, and is sent again.
      if (stream.rstCode !== http2.constants.NGHTTP2_REFUSED_STREAM) console.log(`error: ${error}`);
    }
    await new Promise((resolve) => setTimeout(resolve, 50));
  }
}

({ serve, call })[role]();
