// A certified OpenID Connect provider: node provider.js REDIRECT_URI. Prints its issuer URL.
// Any password works. The login's first word decides the claims.
import { generateKeyPairSync, randomUUID } from "node:crypto";
import { createServer } from "node:http";
import Provider from "oidc-provider";

function makeHandler(issuer) {
  const key = generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ format: "jwk" });
  const provider = new Provider(issuer, {
    clients: [{ client_id: "accord", client_secret: "s3cret:+/ %", redirect_uris: [process.argv[2]] }],
    jwks: { keys: [{ ...key, kid: randomUUID() }] },
    cookies: { keys: ["for tests"] },
    pkce: { required: () => true },
    claims: { email: ["email", "email_verified"], profile: ["name", "groups"] },
    findAccount: (_, login) => ({
      accountId: login,
      claims: () => ({
        sub: login,
        name: login,
        email: `${login.split(" ").at(-1)}@uni.example`,
        email_verified: !login.startsWith("unverified "),
        groups: login.startsWith("teacher ") ? ["faculty"] : [],
      }),
    }),
  });
  provider.use(async (context, next) => {
    await next();
    // Its pages would load a font from the internet.
    if (typeof context.body === "string") context.body = context.body.replace(/@import url\([^)]*\);/g, "");
  });
  return provider.callback();
}

let handle;
const server = createServer((request, response) => {
  if (request.url !== "/rotate-key") return handle(request, response);
  handle = makeHandler(issuer());
  response.end();
});
const issuer = () => `http://127.0.0.2:${server.address().port}`;
server.listen(0, "127.0.0.2", () => {
  handle = makeHandler(issuer());
  console.log(issuer());
});
