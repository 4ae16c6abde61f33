// Sparklines, and the line geometry that they share with the charts.

import { h, set } from "./dom.js";

const [WIDTH, HEIGHT] = [300, 100];

const isMeasured = (value) => value !== null && value !== undefined;

/** The largest value of `lines`, or 0. */
export const peak = (lines) => Math.max(0, ...lines.flatMap((line) => line.values.map((value) => value ?? 0)));

export const isEmpty = (lines) => !lines.some((line) => line.values.some(isMeasured));

/** Rounds the top of a scale up to a number whose half is also easy to read. */
function roundUp(value) {
  const unit = 10 ** Math.floor(Math.log10(value));
  return unit * [1, 2, 3, 4, 6, 8, 10].find((factor) => factor * unit >= value * (1 - 1e-9));
}

/** The bottom of a logarithmic scale. Latencies are in milliseconds, and smaller differences do not matter. */
const MIN_LOG_VALUE = 0.1;

/**
 * The vertical scale of `lines`, which reaches at least `minTop`: its `bottom`, `middle` and `top`, and `share(value)`, a value's
 * height from 0 to 1. On a logarithmic scale, an outlier such as a slow upload does not flatten the other values.
 */
export function scaleOf(lines, { minTop, logarithmic }) {
  const max = Math.max(minTop, peak(lines));
  if (!logarithmic) {
    const top = roundUp(max);
    return { bottom: 0, middle: top / 2, top, share: (value) => value / top };
  }
  const exponent = (value) => Math.log10(Math.max(MIN_LOG_VALUE, value));
  const min = Math.min(max, ...lines.flatMap((line) => line.values.filter(isMeasured)));
  // The margin keeps the lowest line off the axis.
  const low = Math.floor(exponent(min / 2));
  const decades = Math.ceil(exponent(max)) - low;
  // Halfway between two powers of ten is 3.16 times the lower one, which is rounded to 3.
  const middle = Number((10 ** (low + decades / 2)).toPrecision(1));
  return { bottom: 10 ** low, middle, top: 10 ** (low + decades), share: (value) => (exponent(value) - low) / decades };
}

/** An empty drawing area that stretches to the size of its box. */
export function canvas() {
  const svg = document.createElementNS("http://www.w3.org/2000/svg", "svg");
  svg.setAttribute("viewBox", `0 0 ${WIDTH} ${HEIGHT}`);
  svg.setAttribute("preserveAspectRatio", "none");
  return svg;
}

/** The latest value is at the right edge and `length` values fill the width, so all plots cover the same time range. */
function path(values, scale, length) {
  const step = WIDTH / Math.max(1, length - 1);
  const first = length - values.length;
  let [line, pen] = ["", "M"];
  values.forEach((value, index) => {
    if (!isMeasured(value)) return void (pen = "M");
    line += `${pen}${((first + index) * step).toFixed(1)} ${(HEIGHT * (1 - scale.share(value))).toFixed(1)}`;
    // A zero-length segment makes an isolated value visible as a dot.
    if (pen === "M") line += "h0";
    pen = "L";
  });
  return line;
}

/** Draws `lines` (`{ name, values, optional }`) on `scale`. An optional line is omitted while it is all zero. */
export function drawLines(svg, lines, scale, length) {
  while (svg.children.length < lines.length) svg.append(document.createElementNS(svg.namespaceURI, "path"));
  lines.forEach((line, index) => {
    // The first line is painted last, so it stays visible where lines overlap.
    const element = svg.children[lines.length - 1 - index];
    const data = line.optional && !line.values.some(Boolean) ? "" : path(line.values, scale, length);
    if (element.getAttribute("class") !== line.name) element.setAttribute("class", line.name);
    if (element.getAttribute("d") !== data) element.setAttribute("d", data);
  });
}

/** Draws a sparkline with its scale into `cell`. The scale reaches at least `minTop`, so that noise on an idle rule stays flat. */
export function sparkline(cell, lines, { label, length, minTop, logarithmic, format }) {
  if (!cell.firstChild) {
    const svg = canvas();
    svg.setAttribute("role", "img");
    cell.append(h("div", { class: "sparkline" }, svg, h("span", { class: "scale", "aria-hidden": "true" }, h("span"), h("span"))));
  }
  const [svg, axis] = cell.firstChild.children;
  const scale = scaleOf(lines, { minTop, logarithmic });
  for (const element of [svg, axis]) element.toggleAttribute("hidden", isEmpty(lines));
  drawLines(svg, lines, scale, length);
  set(axis.firstChild, format(scale.top));
  set(axis.lastChild, scale.bottom === 0 ? "0" : format(scale.bottom));
  svg.setAttribute("aria-label", label);
  if (cell.title !== label) cell.title = label;
}
