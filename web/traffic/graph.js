// A graph of values over time, which follows the width of its card and the colour scheme.

import { h, show } from '../dom.js';
import { date } from '../format.js';
import { traffic as texts } from './texts.js';
import uPlot from './uplot.js';

const HEIGHT = 190;
const DECIMAL_TICKS = Array.from({ length: 13 }, (_, power) => [1, 2, 5].map((digit) => digit * 10 ** power)).flat();
export const BINARY_TICKS = Array.from({ length: 56 }, (_, power) => 2 ** power);

const colour = (name, opacity = '') => () => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim() + opacity;
const asDay = uPlot.fmtDate('{MMM} {D}');
const asTime = uPlot.fmtDate('{HH}:{mm}');
const tick = (moment) => (asTime(moment) === '00:00' ? asDay(moment) : asTime(moment));

/** Each of `lines` has a `label`, a `tint`, and a function `of` the counts of a period. `format` writes a value. */
export function graph(lines, format, ticks = DECIMAL_TICKS) {
  const heading = h('h2');
  const canvas = h('div', { className: 'graph', role: 'img' });
  const legend = h('p', { className: 'lines small' });
  const showLegend = ({ cursor: { idx: at }, data }) => {
    const values = lines.map(({ label, tint }, line) => h('span', { className: tint }, label, data[line + 1]?.[at] != null && ` ${format(data[line + 1][at])}`));
    show(legend, values, data[0]?.[at] && h('time', { className: 'soft' }, date(data[0][at] * 1000).slice(0, -3)));
  };
  const axis = { stroke: colour('soft'), grid: { stroke: colour('line'), width: 1 }, ticks: { show: false }, font: '12px system-ui' };
  const plot = new uPlot({
    width: 300, height: HEIGHT, padding: [10, 16, 0, 0], legend: { show: false }, cursor: { y: false, drag: { x: false } },
    hooks: { setCursor: [showLegend], setData: [showLegend] },
    scales: {
      // The first and the last bar need room too.
      x: { range: ({ data: [times] }, first, last) => (times.length > 1 ? [2 * first - times[1], last + times[1] - first] : [0, 1]) },
      y: { range: (_plot, _least, most) => [0, Math.max(1, most * 1.05)] },
    },
    axes: [
      { ...axis, size: 30, gap: 10, space: 56, values: (_, times) => times.map((time) => tick(new Date(time * 1000))) },
      { ...axis, size: 70, incrs: ticks, values: (_, values) => values.map(format) },
    ],
    series: [{}, ...lines.map(({ tint }) => ({ stroke: colour(tint), fill: colour(tint, 'b0'), width: 0, paths: uPlot.paths.bars({ size: [0.8] }), points: { show: false } }))],
  }, [[], ...lines.map(() => [])], canvas);
  const sizes = new ResizeObserver(() => canvas.clientWidth && plot.setSize({ width: canvas.clientWidth, height: HEIGHT }));
  sizes.observe(canvas);
  const scheme = matchMedia('(prefers-color-scheme: dark)');
  scheme.onchange = () => plot.redraw();
  return {
    element: h('section', { className: 'card' }, heading, canvas, legend),
    /** Draws periods, each with its `time` in seconds. */
    update(title, periods) {
      show(heading, title);
      canvas.ariaLabel = texts.graph(title, format(Math.max(...periods.map(lines[0].of))));
      plot.setData([periods.map(({ time }) => time), ...lines.map(({ of }) => periods.map(of))]);
    },
    stop() {
      sizes.disconnect();
      scheme.onchange = null;
      plot.destroy();
    },
  };
}
