// The server's statistics, which all views share.
//
// The engine lsm counts an overwritten key again, until DBSIZE makes it look the key up. So after
// writes, the databases that are small enough are counted, which corrects the statistics.

import { useRef } from "./preact-htm-3.1.1.js";
import { ask, request } from "./api.js";
import { useLive } from "./parts.js";

const TIMEOUT_MS = 5000;
const COUNTED_MAX = 1_000_000;  // keys of a database, as estimated
const PATIENCE_MS = 1000;  // a longer count goes on, and a later poll shows its result

/** GET /v1/stats, as useLive() gives it. */
export function useStats(everyMs) {
  const counted = useRef({ sequence: null, isBusy: false, isForbidden: false }).current;
  const read = () => request("GET", "/v1/stats", { timeoutMs: TIMEOUT_MS });
  async function count({ keyspaces, position }) {
    counted.isBusy = true;
    try {
      for (const [database, { keys }] of Object.entries(keyspaces)) {
        if (keys <= COUNTED_MAX) await ask(["DBSIZE"], undefined, { database });
      }
      counted.sequence = position.sequence;
    } catch (error) {
      // Each such refusal would be another entry in the server's ACL LOG.
      counted.isForbidden = error.code === "forbidden";
    }
    counted.isBusy = false;
  }
  return useLive(async () => {
    const stats = await read();
    const isCounted = stats.engine !== "lsm" || stats.position.sequence === counted.sequence;
    if (isCounted || counted.isBusy || counted.isForbidden) return stats;
    await Promise.race([count(stats), new Promise((resolve) => setTimeout(resolve, PATIENCE_MS))]);
    return read();
  }, everyMs);
}
