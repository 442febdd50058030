// Served beside Judicator, on the same port and without multiplexing. accord.thrift describes the protocol.

include "../../rpc/accord.thrift"

namespace * accord_oidc

service Oidc {
  /** The provider's URL at which the browser that holds `secret` signs in. */
  string begin_sign_in(1: string secret, 2: string redirect_uri) throws (1: accord.Fault fault)

  /** Redeems an authorization code, and starts a login. */
  void finish_sign_in(1: string secret, 2: string redirect_uri, 3: string code, 4: string login_hash) throws (1: accord.Fault fault)

  /** An Accounts document with the valid tokens that the user of a login has created. */
  binary list_own_tokens(1: string login_hash) throws (1: accord.Fault fault)

  /** Creates a token with the permissions of a login. */
  void create_own_token(1: string login_hash, 2: string token_hash, 3: string note, 4: i64 days) throws (1: accord.Fault fault)
}
