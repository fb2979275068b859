// A line chart over time, drawn by uPlot (a global of its own file).
//
// Owns how charts look; the samples are GET /v1/recent's. All charts share one cursor.

import { html, useEffect, useRef, useState } from "./preact-htm-3.1.1.js";
import { moment } from "./format.js";

const HEIGHT = 132;

/** lines: [{name, values, color}, ...], color a variable of style.css; write: a value as text;
 * write.steps: what may lie between two lines of the grid. */
export function Chart({ title, times, lines, write, hint }) {
  const [at, setAt] = useState(null);
  const place = useRef(null);
  const plot = useRef(null);
  useEffect(() => {
    const draw = () => {
      plot.current?.destroy();
      plot.current = make(place.current, lines, write, setAt);
      plot.current.setData(dataOf(times, lines));
    };
    draw();
    const resized = new ResizeObserver(() => {
      plot.current.setSize({ width: place.current.clientWidth, height: HEIGHT });
    });
    resized.observe(place.current);
    const scheme = matchMedia("(prefers-color-scheme: dark)");
    scheme.addEventListener("change", draw);
    addEventListener("theme", draw);
    return () => {
      resized.disconnect();
      scheme.removeEventListener("change", draw);
      removeEventListener("theme", draw);
      plot.current.destroy();
      plot.current = null;
    };
  }, []);
  useEffect(() => plot.current?.setData(dataOf(times, lines)), [times]);
  const shownAt = at ?? times.length - 1;
  return html`<figure class="chart" title=${hint}>
    <figcaption><h3>${title}</h3>
      <span class="values">${lines.map((line) => html`<span key=${line.name}>
        ${lines.length > 1 && html`<i class=${`key ${line.color}`}></i>${line.name} `}
        <b>${write(line.values[shownAt])}</b></span>`)}</span>
      <time>${at === null ? "" : moment(times[at])}</time></figcaption>
    <div class="plot" ref=${place} role="img" aria-label=${`${title}, the last half an hour`}></div>
  </figure>`;
}

function dataOf(times, lines) {
  return [times.map((ms) => ms / 1000), ...lines.map((line) => line.values)];
}

function make(place, lines, write, tellAt) {
  const ink = colorOf(place, "faint"), grid = colorOf(place, "line");
  const font = `11px ${getComputedStyle(place).fontFamily}`;
  const axis = { stroke: ink, font, grid: { stroke: grid, width: 1 }, ticks: { show: false } };
  return new globalThis.uPlot({
    width: place.clientWidth || 300,
    height: HEIGHT,
    padding: [8, 4, 0, 0],
    legend: { show: false },
    cursor: { sync: { key: "marram" }, y: false, drag: { x: false, y: false }, points: { size: 5 } },
    hooks: { setCursor: [(plot) => tellAt(plot.cursor.left < 0 ? null : plot.cursor.idx)] },
    scales: { y: { range: (plot, low, high) => [0, (high || 1) * 1.1] } },
    axes: [
      { ...axis, grid: { show: false }, size: 22, space: 70, values: clock },
      { ...axis, size: 62, space: 36, incrs: write.steps, values: (plot, values) => values.map(write) },
    ],
    series: [{}, ...lines.map((line, at) => {
      const color = colorOf(place, line.color);
      return { stroke: color, width: 1.5, fill: at ? undefined : `${color}1f`, spanGaps: true,
        points: { show: false } };
    })],
  }, null, place);
}

function clock(plot, seconds, axis, space, step) {
  const length = step < 60 ? 8 : 5;
  const room = plot.over.clientWidth - 4 * length;  // what begins behind it would be cut off
  return seconds.map((s) => (plot.valToPos(s, "x") > room ? ""
    : new Date(s * 1000).toLocaleTimeString("en-GB").slice(0, length)));
}

/** A color of the present theme as #rrggbb: a canvas knows no variables. */
function colorOf(place, name) {
  const probe = document.createElement("i");
  probe.className = `key ${name}`;
  place.append(probe);
  const [red, green, blue] = getComputedStyle(probe).backgroundColor.match(/[\d.]+/g);
  probe.remove();
  return "#" + [red, green, blue].map((n) => Number(n).toString(16).padStart(2, "0")).join("");
}
