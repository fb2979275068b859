// What applications do with ioredis' Cluster; prints what comes of each step.
const { Cluster } = require("ioredis");

async function main(port) {
  const quick = { redisOptions: { connectTimeout: 5000 }, slotsRefreshTimeout: 5000 };
  const client = new Cluster([{ host: "127.0.0.1", port }], quick);
  const spread = new Cluster([{ host: "127.0.0.1", port }], { ...quick, scaleReads: "slave" });
  const steps = {
    set: () => client.set("a", 1),
    incr: () => client.incr("a"),
    mset: () => client.mset("{t}1", 1, "{t}2", 2),
    pipeline: () => client.pipeline().set("{t}1", 5).incr("{t}1").exec(),
    transaction: () => client.multi().set("{t}1", 7).incr("{t}1").exec(),
    nodes: () => [client.nodes("master").length, client.nodes("slave").length],
    wait: () => client.wait(2, 5000),
    "from a replica": () => spread.get("{t}1"),
    subscribe: async () => {
      const heard = new Promise((done) => client.once("message", (...what) => done(what)));
      await client.subscribe("news");
      await spread.publish("news", "good");
      return heard;
    },
  };
  for (const [name, step] of Object.entries(steps)) {
    const outcome = await Promise.resolve().then(step).catch((error) => `${error}`);
    console.log(`${name}: ${JSON.stringify(outcome)}`);
  }
  client.disconnect();
  spread.disconnect();
}

main(Number(process.argv[2]));
