// An application with a player, which lets everybody watch the video `intro`. `allow.mjs` is the guide's code.
// Argument: the address to listen on.

import { readFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { allowVideo } from './allow.mjs';

const PLAYER = `<video muted autoplay></video><script src="/hls.js"></script><script>
  const hls = new Hls();
  hls.on(Hls.Events.ERROR, (_, error) => { if (error.fatal) document.title = error.details + ' ' + error.response?.code; });
  hls.loadSource('/videos/' + location.hash.slice(1) + '/index.m3u8');
  hls.attachMedia(document.querySelector('video'));
  document.querySelector('video').onended = () => { document.title = 'ended'; };
</script>`;

createServer((request, response) => {
  if (request.url === '/hls.js') return response.end(readFileSync('node_modules/hls.js/dist/hls.min.js'));
  if (request.url !== '/watch') return response.writeHead(404).end();
  allowVideo(response, 'intro');
  response.setHeader('Content-Type', 'text/html').end(PLAYER);
}).listen(3000, process.argv[2]);
