// Served beside Judicator, on the same port and without multiplexing. accord.thrift describes the protocol.

include "../../rpc/accord.thrift"

namespace * accord_lti

service Lti {
  /** Verifies a launch, and returns a LaunchResult document. `login_hash` "": start no login. */
  binary accept_launch(1: string id_token, 2: string state, 3: string login_hash) throws (1: accord.Fault fault)

  /** Answers a deep linking request. Returns a DeepLinkResponse document. */
  binary choose_assignment(1: string ticket, 2: string course, 3: string assignment, 4: string launch_url) throws (1: accord.Fault fault)

  /** A Connections document: the LMS courses that are connected to the courses of a teacher. */
  binary list_connections(1: string user) throws (1: accord.Fault fault)

  /** Reads the class list again, and sends all grades again. `user` must teach the course. */
  void resync_connection(1: string connection_id, 2: string user) throws (1: accord.Fault fault)

  void copy_maximum(1: string connection_id, 2: string user, 3: string assignment) throws (1: accord.Fault fault)

  /** Disconnects an LMS course. `user` must teach the course. */
  void delete_connection(1: string connection_id, 2: string user) throws (1: accord.Fault fault)

  /** Accord's public keys, as a JSON Web Key Set. */
  string tool_keys() throws (1: accord.Fault fault)

  /** Signs with a new key from now on. The previous one stays published. */
  void rotate_tool_key() throws (1: accord.Fault fault)
}
