// The texts of the overview and of the sites.

import { plural } from '../texts.js';

export const sites = {
  none: 'No sites yet.',
  first: [['Publish a site', 'gossip-cdn publish dist/ blog --domain www.example.org'], ['Cache a server', 'gossip-cdn site create shop --domain shop.example.org --origin https://origin.example.org']],
  serves: 'Serves the bucket', caches: (origin) => `Caches ${origin}`,
  unknown: 'No host name leads to a site of this name.', releases: 'Releases', cache: 'Cache', host: 'Host name', files: 'The files of this bucket',
  release: (number, original) => `Release ${number}${original ? `, a rollback to ${original}` : ''}`, live: 'live', rollBack: 'Roll back',
  path: 'Path or URL', below: 'Include everything with this prefix', purge: 'Purge',
  purged: (confirmed, others) => `Purged at ${confirmed} of ${plural(confirmed + others.length, 'node', 'nodes')}.${others.length ? ` Not confirmed by ${others.join(', ')}.` : ''}`,
};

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
  statuses: 'Statuses', nodes: 'Nodes', blobs: 'Files outside buckets',
};
