// The library is minified, so the type check takes this in its place.

declare const uPlot: any;
export default uPlot;
