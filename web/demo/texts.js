// The texts of the demo's console.

const list = (names) => (names.length > 1 ? `${names.slice(0, -1).join(', ')} and ${names.at(-1)}` : names[0]);

export const picture = {
  title: 'A network to play with',
  lead: 'These are real nodes on your machine. Drop a file on one, and watch it spread. Then stop a node or cut it off, and see how the others cope.',
  label: 'The nodes, and the gossip between them',
  offline: 'The demo does not answer. If you have stopped it, start it again with gossip-cdn demo.',
  states: { running: 'running', cut: 'cut off', stopped: 'stopped' },
  actions: { upload: 'Upload', cut: 'Cut off', heal: 'Heal', stop: 'Stop', start: 'Start' },
  action: (action, name) => `${action} ${name}`,
  uploadTo: (name) => `Upload to ${name}`,
  add: 'Add a node',
  bootstrap: 'bootstrap', bootstrapRole: 'introduces new nodes',
  noFiles: 'Drop a file here', noKnowledge: 'Its data waits on its disk.',
  recordOnly: 'The node knows this file, and fetches its bytes when a client asks.', conflict: 'conflict',
  knowsNobody: 'Knows no other node', seesAll: 'Sees all others alive',
  beliefs: { suspect: (names) => `Suspects ${list(names)}`, dead: (names) => `Believes ${list(names)} dead`, left: (names) => `Knows that ${list(names)} left` },
  kinds: { exchange: 'compares digests', rumor: 'pushes news', block: 'carries file content', messages: 'carries messages' },
  legend: 'Legend', pause: 'Pause animation', resume: 'Resume animation',
  uploading: (name) => `Uploading to ${name}…`,
  uploaded: (name, copies) => `${name} has stored the upload${copies === '1' ? ' on its own disk only. It spreads when a peer answers.' : '.'}`,
  command: 'As a command',
};

export const note = {
  title: 'Write one GUID at two nodes',
  lead: (id) => `Every node accepts writes to ${id}, even when it is cut off. Cut a node off, write on both sides, and heal it.`,
  field: (name) => `Text to write at ${name}`, placeholder: (name) => `Hello from ${name}`, write: 'Write', writeAt: (name) => `Write at ${name}`,
  written: (name) => `${name} has written a new version.`,
  none: 'Not written yet.', stopped: 'The node is stopped.',
  winner: 'winner', loser: 'loser, kept', deleted: '(deleted)', onItsWay: '(on its way)',
  by: (name, time) => `Written by ${name} at ${time}`, log: 'the ordered log',
  clock: 'Vector clock',
  resolve: 'Write again to replace all versions.',
};

export const messages = {
  title: 'Send messages',
  lead: 'A causal message comes after everything that its sender had seen. Ordered messages have the same order at all nodes. Both wait until a majority has them.',
  field: (name) => `Message to send at ${name}`, placeholder: (name) => `Hi from ${name}`,
  causal: 'Send', ordered: 'Send ordered', sendAt: (action, name) => `${action} at ${name}`,
  accepted: (name) => `${name} has accepted the message.`,
  none: 'No messages yet.', waits: 'waits for a majority', from: (name, time) => `from ${name} at ${time}`,
};
