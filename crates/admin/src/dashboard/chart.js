// Time-series charts with axes. The legend shows the values at the pointer, or at the point selected with the arrow keys.

import { h, set } from "./dom.js";
import { canvas, drawLines, isEmpty, scaleOf } from "./plot.js";
import { timeOfDay } from "./format.js";

const MINUTE_MS = 60_000;
/** A time label closer to an edge than this share of the width would be cut off. */
const EDGE = 0.06;
const KEY_STEPS = { ArrowLeft: -1, ArrowDown: -1, ArrowRight: 1, ArrowUp: 1, PageDown: -15, PageUp: 15, Home: -Infinity, End: Infinity };

const clamp = (value, min, max) => Math.min(max, Math.max(min, value));

/** Labels each full minute of the time range. */
function drawTimeAxis(axis, { step, step_ms: stepMs, length }) {
  const [start, end] = [(step - length + 1) * stepMs, step * stepMs];
  const labels = [];
  for (let time = Math.ceil(start / MINUTE_MS) * MINUTE_MS; time <= end; time += MINUTE_MS) {
    const share = (time - start) / (end - start);
    if (share < EDGE || share > 1 - EDGE) continue;
    const label = h("span", {}, timeOfDay(time).slice(0, -3));
    label.style.left = `${100 * share}%`;
    labels.push(label);
  }
  axis.replaceChildren(...labels);
}

/**
 * Creates a chart of `series` (`{ name, label, optional }`). `format` turns a value into text with its unit, and the scale reaches at
 * least `minTop`. Returns the element, and `update(values, range)`, which takes one array of values per series.
 */
export function chart({ title, about, series, format, minTop, logarithmic }) {
  const svg = canvas();
  svg.setAttribute("aria-hidden", "true");
  const cursor = h("i", { class: "cursor", hidden: true });
  const empty = h("span", { class: "empty" }, "No data in the last 5 minutes");
  const area = h("div", { class: "area", tabindex: "0", role: "slider", "aria-label": `${title} over time`, "aria-valuemin": "0" }, svg, cursor, empty);
  const valueAxis = h("div", { class: "value-axis", "aria-hidden": "true" }, h("span"), h("span"), h("span"));
  const timeAxis = h("div", { class: "time-axis", "aria-hidden": "true" });
  const time = h("time");
  const entries = series.map(({ name, label }) => h("li", {}, h("i", { class: `swatch ${name}` }), `${label} `, h("b")));
  const caption = h("figcaption", {}, h("h3", {}, title), time);
  const element = h("figure", { class: "chart", title: about }, caption, valueAxis, area, timeAxis, h("ul", { class: "legend" }, ...entries));

  // `selected` is an absolute step, so the selection stays on its point while the chart scrolls. `null` follows the latest point.
  let [lines, range, selected] = [[], null, null];
  const firstStep = () => range.step - range.length + 1;
  const currentStep = () => clamp(selected ?? range.step, firstStep(), range.step);

  function showValues() {
    const step = currentStep();
    cursor.hidden = selected === null;
    cursor.style.left = `${(100 * (step - firstStep())) / (range.length - 1)}%`;
    set(time, selected === null ? "latest" : timeOfDay(step * range.step_ms));
    lines.forEach(({ values, optional }, index) => {
      const value = values[values.length - 1 - (range.step - step)] ?? null;
      entries[index].hidden = Boolean(optional) && !values.some(Boolean);
      set(entries[index].lastChild, value === null ? "–" : format(value));
    });
  }

  /** Screen readers announce each change of these attributes, so live updates do not change them while the chart has the focus. */
  function announce() {
    const values = entries.filter((entry) => !entry.hidden).map((entry) => entry.textContent);
    area.setAttribute("aria-valuemax", range.length - 1);
    area.setAttribute("aria-valuenow", currentStep() - firstStep());
    area.setAttribute("aria-valuetext", `${time.textContent}: ${values.join(", ")}`);
  }

  function select(step) {
    selected = step === null ? null : clamp(step, firstStep(), range.step);
    showValues();
    announce();
  }

  const point = (event) => {
    const { left, width } = area.getBoundingClientRect();
    select(firstStep() + Math.round(((event.clientX - left) / width) * (range.length - 1)));
  };
  area.addEventListener("pointermove", point);
  area.addEventListener("pointerdown", point);
  // A finger leaves the chart when it is lifted, which is when the user wants to read the values.
  area.addEventListener("pointerleave", (event) => event.pointerType === "touch" || select(null));
  area.addEventListener("blur", () => select(null));
  area.addEventListener("keydown", (event) => {
    if (!(event.key in KEY_STEPS) || event.altKey || event.metaKey) return;
    event.preventDefault();
    select(currentStep() + KEY_STEPS[event.key]);
  });

  function update(values, { step, step_ms, length }) {
    if (range?.step !== step) drawTimeAxis(timeAxis, { step, step_ms, length });
    range = { step, step_ms, length };
    lines = series.map((line, index) => ({ ...line, values: values[index] ?? [] }));
    const scale = scaleOf(lines, { minTop, logarithmic });
    drawLines(svg, lines, scale, length);
    [scale.top, scale.middle, scale.bottom].forEach((value, index) => set(valueAxis.children[index], value === 0 ? "0" : format(value)));
    empty.hidden = !isEmpty(lines);
    showValues();
    if (document.activeElement !== area) announce();
  }
  return { element, update };
}
