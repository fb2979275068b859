// Who asks for what: commands, those that were slow, clients.

import { html, useState } from "./preact-htm-3.1.1.js";
import { askAll, perform } from "./api.js";
import { count, moment, span } from "./format.js";
import { FormDialog, Live, Panel, Problem, Table, useAttempts, useLive } from "./parts.js";
import { quoted, shown } from "./text.js";

export function Activity() {
  const [ending, setEnding] = useState(null);
  const clearing = useAttempts();
  const live = useLive(
    () => askAll([["INFO", "commandstats"], ["SLOWLOG", "GET", 50], ["CLIENT", "LIST"]]), 2000);
  const { data, error, again } = live;
  if (!data) return error ? html`<${Problem} error=${error} />` : null;
  const [commands, slow, clients] = data;
  return html`<div class="view"><${Live} of=${live}>
    <${Panel} title="Clients" note="on Redis's protocol and the framed one">
      <${Part} reply=${clients} of=${clientRows} label="Clients" empty="No clients are connected."
        columns=${[["Address"], ["Name"], ["User"], ["Connected", "number"], ["Idle", "number"],
          ["Last command"], ["Actions", "mute"]]}
        last=${(client) => html`<button class="quiet" onClick=${() => setEnding(client)}>End</button>`} /><//>
    <${Panel} title="Slow commands" note="the newest 50; slowlog-log-slower-than sets the threshold"
      actions=${slow.length > 0 && html`<button class="quiet"
        onClick=${() => clearing.attempt(() => perform(["SLOWLOG", "RESET"]).then(again))}>Clear</button>`}>
      <${Problem} error=${clearing.error} />
      <${Part} reply=${slow} of=${slowRows} label="Slow commands" empty="No command was slow."
        columns=${[["When"], ["Took", "number"], ["Command", "code"], ["Client"]]} /><//>
    <${Panel} title="Commands" note="since the start">
      <${Part} reply=${commands} of=${commandRows} label="Commands" empty="No command has run yet."
        columns=${[["Command"], ["Calls", "number"], ["Failed", "number"], ["Mean time", "number"]]} /><//><//>
    ${ending && html`<${FormDialog} title=${`Close the connection of ${ending.addr}?`} verb="Disconnect"
      isDangerous onClose=${() => setEnding(null)}
      save=${() => perform(["CLIENT", "KILL", "ID", ending.id])} onDone=${again}>
      <p>The client may connect again at once.</p><//>`}</div>`;
}

/** A table of a reply, or why there is none. */
function Part({ reply, of, last, ...table }) {
  if (reply?.error) return html`<${Problem} error=${reply.error} />`;
  const rows = of(reply).map(({ cells, item }) => (last ? [...cells, last(item)] : cells));
  return html`<${Table} ...${table} rows=${rows} />`;
}

function clientRows(text) {
  const rows = text.trim().split("\n").map((line) => {
    const item = Object.fromEntries(line.split(" ").map((pair) => {
      const at = pair.indexOf("=");
      return [pair.slice(0, at), pair.slice(at + 1)];
    }));
    const name = item.name || item["lib-name"] || "";
    const times = [span(item.age * 1000), span(item.idle * 1000)];
    return { item, cells: [item.addr, name, item.user, ...times, item.cmd.replace("|", " ")] };
  });
  // Requests by HTTP are sessions, too, for a moment: this one asks for the list.
  const http = rows.find(({ item }) => item.cmd === "client|list")?.item.laddr;
  return rows.filter(({ item }) => item.laddr !== http);
}

function slowRows(entries) {
  return entries.map(([, time, us, words, address]) => ({
    cells: [moment(time * 1000), span(us / 1000), words.map(argument).join(" "), address],
  }));
}

function argument(word) {
  return word.includes?.(" ") ? quoted(word) : shown(word);
}

/** INFO's lines: cmdstat_get:calls=1,usec=0,... */
function commandRows(text) {
  const untimed = html`<span class="faint" title="It takes constant time">not timed</span>`;
  const rows = [...text.matchAll(/^cmdstat_([^:]+):(.*)$/gm)].map(([, name, list]) => {
    const figures = list.trim().split(",").map((pair) => pair.split("="));
    return { name, ...Object.fromEntries(figures.map(([key, value]) => [key, Number(value)])) };
  });
  return rows.sort((one, other) => other.calls - one.calls).map((row) => ({
    cells: [row.name.replace("|", " "), count(row.calls), row.rejected_calls + row.failed_calls || "",
      row.usec_per_call ? span(row.usec_per_call / 1000) : untimed],
  }));
}
