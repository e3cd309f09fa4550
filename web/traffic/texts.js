// The texts of the overview and of the traffic.

import { plural } from '../texts.js';

export const overview = {
  nodes: 'Nodes', ready: (all) => `of ${all} ready`, files: 'Files', safe: 'with their copies', atRisk: 'lack copies',
  stored: 'Stored', usable: (space) => `of ${space}`, free: 'Free on this node',
};

export const traffic = {
  title: 'Traffic', range: 'Time range', needsAdmin: 'Only a key with the admin right sees the traffic.', none: 'No requests in this time.',
  ranges: [['1h', 'Last hour'], ['24h', 'Last 24 hours'], ['7d', 'Last 7 days'], ['30d', 'Last 30 days'], ['90d', 'Last 90 days']],
  counted: (nodes, since) => `At ${plural(nodes, 'node', 'nodes')}, since ${since}`,
  missing: (nodes) => `Not counted, because they are down or keep no statistics: ${nodes.join(', ')}`,
  dropped: (lines) => `The access log lacks ${plural(lines, 'line', 'lines')}.`,
  requests: 'Requests', sent: 'Sent', hitRate: 'Hit rate', errors: 'Server errors', all: 'All', misses: 'Misses', mean: 'Mean',
  requestsPer: (period) => `Requests per ${period}`, sentPer: (period) => `Sent per ${period}`, latency: 'Latency of the origins',
  graph: (title, peak) => `${title}, at most ${peak}`,
  reasons: 'Why requests missed the cache', origins: 'Origins', up: 'up', down: (nodes) => `down at ${nodes.join(', ')}`,
  percentiles: (median, p95) => `Half of the responses begin within ${median} ms, and 95% within ${p95} ms.`,
  subjects: 'Sites and buckets', paths: 'Top paths', missed_paths: 'Top misses', referrers: 'Referrers', networks: 'Client networks',
  refusals: 'Refused by guards',
  statuses: 'Statuses', nodes: 'Nodes', blobs: 'Files outside buckets',
};
