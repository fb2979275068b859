// An application of BullMQ: `node bullmq.js work|send`. running.py describes its input and output.

const readline = require("readline");
const { Queue, Worker } = require("bullmq");

const { SERVERS, PASSWORD: password, DB } = process.env;
const servers = SERVERS.split(" ").map((address) => {
  const [host, port] = address.split(":");
  return { host, port: Number(port) };
});
const bySentinel = {
  name: "mymaster",
  sentinels: servers,
  sentinelPassword: password,
  failoverDetector: true,
};
const connection = { password, db: Number(DB), ...(servers.length > 1 ? bySentinel : servers[0]) };

// BullMQ's manual asks for a listener for errors on each queue and worker.
const logErrors = (emitter) => emitter.on("error", (error) => console.error(error.message));

async function send() {
  const queues = {
    stored: logErrors(new Queue("stored", { connection })),
    worked: logErrors(new Queue("worked", { connection })),
  };
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const [kind, number] = line.split(" ");
    try {
      await queues[kind].add("record", Number(number));
      console.log("ok");
    } catch (error) {
      console.log("failed", error.message);
    }
  }
}

if (process.argv[2] === "send") {
  send();
} else {
  logErrors(new Worker("worked", async (job) => console.log(`done ${job.data}`), { connection }));
}
