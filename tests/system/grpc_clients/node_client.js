// node node_client.js PROTO ADDRESS SCENARIO: runs one scenario, and prints its result as JSON.
"use strict";

const { once } = require("node:events");
const grpc = require("@grpc/grpc-js");
const loader = require("@grpc/proto-loader");

const [proto, address, scenario] = process.argv.slice(2);
const { marram } = grpc.loadPackageDefinition(loader.loadSync(proto));
const MIB = 1 << 20;

function connect(options = {}) {
  const own = { "grpc.use_local_subchannel_pool": 1, "grpc.enable_http_proxy": 0, ...options };
  return new marram.v1.KV(address, grpc.credentials.createInsecure(), own);
}

function call(kv, method, key, value) {
  return new Promise((resolve, reject) => {
    const request = { key: Buffer.from(key), value };
    kv[method](request, (error, reply) => (error ? reject(error) : resolve(reply)));
  });
}

function times(count, work) {
  return Promise.all(Array.from({ length: count }, (_, n) => work(n)));
}

const scenarios = {
  async getBesideScan(kv) {
    await times(3000, (n) => call(kv, "Put", `row${n}`, Buffer.alloc(10000)));
    const scan = kv.Scan({ prefix: Buffer.from("row") });
    const ended = once(scan, "end");
    let rows = 0;
    scan.on("data", () => rows++);
    while (rows < 100) await once(scan, "data");
    const [rowsBefore, began] = [rows, performance.now()];
    await call(kv, "Get", "missing");
    const result = { delayMs: performance.now() - began, rowsMeanwhile: rows - rowsBefore };
    await ended;
    return { ...result, rows };
  },

  // Node reads only when its write is complete, and sends its oldest stream first.
  async longMessages(kv) {
    await times(40, (n) => call(kv, "Put", `long${n}`, Buffer.alloc(2 * MIB, n)));
    const replies = await times(40, (n) => call(kv, "Get", `long${n}`));
    return replies.filter((reply, n) => reply.value.equals(Buffer.alloc(2 * MIB, n))).length;
  },

  async getsBesideUnreadScans(kv) {
    await times(40, (n) => call(kv, "Put", `long${n}`, Buffer.alloc(MIB)));
    const scans = await times(3, () => kv.Scan({}).on("error", () => {}));
    await Promise.all(scans.map((scan) => once(scan, "readable")));
    const replies = await times(40, (n) => call(kv, "Get", `long${n}`));
    scans.forEach((scan) => scan.cancel());
    return replies.filter((reply) => reply.value.length === MIB).length;
  },

  async closeDuringReply(kv) {
    await call(kv, "Put", "long", Buffer.alloc(3 * MIB));
    let whole = 0;
    for (let n = 0; n < 20; n++) {
      const closing = connect({ "grpc-node.flow_control_window": 4 * MIB });
      const reply = await new Promise((resolve, reject) => {
        closing
          .Get({ key: Buffer.from("long") }, (error, got) => (error ? reject(error) : resolve(got)))
          .on("metadata", () => closing.close());
      });
      whole += reply.value.length === 3 * MIB;
    }
    return whole;
  },
};

const kv = connect();
scenarios[scenario](kv).then((result) => {
  console.log(JSON.stringify(result));
  kv.close();
});
