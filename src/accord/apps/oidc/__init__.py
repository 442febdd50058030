"""Sign-in with OpenID Connect, and the tokens that people create for themselves after single sign-on."""
