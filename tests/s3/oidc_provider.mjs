// A certified OpenID Connect provider with its development login, which takes any password.
// Arguments: the folder with the package oidc-provider, the port, and the redirect URI.

const [modules, port, redirect] = process.argv.slice(2);
const { default: Provider } = await import(`${modules}/oidc-provider/lib/index.js`);

// By default it leaves the groups out of the ID token, so only UserInfo has them.
new Provider(`http://127.0.0.1:${port}`, {
  clients: [{ client_id: 'files', client_secret: 'a secret: with+signs', redirect_uris: [redirect] }],
  claims: { openid: ['sub'], groups: ['groups'] },
  findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, groups: sub === 'eve' ? ['visitors'] : ['staff'] }) }),
}).listen(Number(port), '127.0.0.1');
