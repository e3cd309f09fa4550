// An OpenID Connect provider with its development login, which takes any password. The user name is the email address.
// Arguments: the folder with the package oidc-provider, the issuer's URL, the client's secret, and its redirect URI.

const [modules, issuer, secret, redirect] = process.argv.slice(2);
const { default: Provider } = await import(`${modules}/oidc-provider/lib/index.js`);
const { hostname, port } = new URL(issuer);

new Provider(issuer, {
  clients: [{ client_id: 'team', client_secret: secret, redirect_uris: [redirect] }],
  claims: { openid: ['sub'], email: ['email', 'email_verified'], profile: ['name'] },
  findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, email: sub, email_verified: true }) }),
}).listen(Number(port), hostname);
