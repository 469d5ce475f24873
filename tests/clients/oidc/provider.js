// An OpenID Connect provider on loopback: node provider.js PORT UI_URL
//
// Any name and password log in. Every user except "intern" is an administrator. The pages are
// defined here because the library's own load a font from the internet.

import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import Provider from "oidc-provider";

const [port, ui] = process.argv.slice(2);
const uiClient = {
  redirect_uris: [`${ui}js/oidc-oauth/login-callback.html`],
  post_logout_redirect_uris: [ui],
  grant_types: ["authorization_code", "refresh_token"],
};
const provider = new Provider(`http://127.0.0.1:${port}`, {
  clients: [
    { ...uiClient, client_id: "public", token_endpoint_auth_method: "none" },
    { ...uiClient, client_id: "confidential", client_secret: "client-secret+/" },
  ],
  pkce: { required: () => true },
  issueRefreshToken: () => true,
  extraTokenClaims: (_, token) => ({ roles: token.accountId === "intern" ? [] : ["operator"] }),
  renderError: (context, error) => (context.body = error),
  features: {
    devInteractions: { enabled: false },
    rpInitiatedLogout: {
      logoutSource(context, form) {
        context.body = `<html>${form}<button form="op.logoutForm" name="logout" value="yes">Sign out</button>`;
      },
    },
    resourceIndicators: {
      defaultResource: () => "urn:warren",
      useGrantedResource: () => true,
      getResourceServerInfo: () => ({ scope: "broker", audience: "warren", accessTokenFormat: "jwt", accessTokenTTL: 12 }),
    },
  },
});

async function interact(request, response) {
  if (request.method === "GET") {
    response.setHeader("content-type", "text/html");
    return response.end('<form method="post"><input name="login"><button>Sign in</button></form>');
  }
  const accountId = new URLSearchParams(await text(request)).get("login");
  const { params } = await provider.interactionDetails(request, response);
  const grant = new provider.Grant({ accountId, clientId: params.client_id });
  grant.addOIDCScope("openid");
  grant.addResourceScope("urn:warren", "broker");
  await provider.interactionFinished(request, response, { login: { accountId }, consent: { grantId: await grant.save() } });
}

const serve = provider.callback();
createServer((request, response) => (request.url.startsWith("/interaction/") ? interact : serve)(request, response)).listen(port, "127.0.0.1");
