// Served beside Judicator, on the same port. accord.thrift describes the protocol.
// Each binary is a MessagePack document. interface.py has its type, and describes the calls.

include "../../rpc/accord.thrift"

namespace * accord_workspaces

service Workspaces {
  binary create_workspace(1: binary workspace) throws (1: accord.Fault fault)
  binary get_workspace(1: string workspace_id) throws (1: accord.Fault fault)
  binary list_workspaces(1: binary query) throws (1: accord.Fault fault)
  binary count_workspaces() throws (1: accord.Fault fault)
  binary move_workspace_deadline(1: string workspace_id, 2: binary deadline) throws (1: accord.Fault fault)
  void set_network_rules(1: string workspace_id, 2: binary rules) throws (1: accord.Fault fault)
  void delete_workspace(1: string workspace_id) throws (1: accord.Fault fault)
  binary place_workspace(1: string workspace_id) throws (1: accord.Fault fault)
  binary choose_resolver(1: string pool, 2: string reference) throws (1: accord.Fault fault)
  binary restore_workspace(1: string workspace_id, 2: i64 loss_count) throws (1: accord.Fault fault)
  void put_snapshot(1: binary snapshot) throws (1: accord.Fault fault)
  binary list_snapshots(1: string user, 2: string name) throws (1: accord.Fault fault)
  binary list_snapshot_page(1: string user, 2: string cursor, 3: i64 limit) throws (1: accord.Fault fault)
  binary get_snapshot(1: string user, 2: string name, 3: string snapshot_id) throws (1: accord.Fault fault)
  void delete_snapshot(1: string user, 2: string name, 3: string snapshot_id) throws (1: accord.Fault fault)
  binary open_workspace(1: string executor, 2: string workspace_id, 3: i64 generation) throws (1: accord.Fault fault)
  binary update_workspaces(1: string executor, 2: binary updates) throws (1: accord.Fault fault)

  binary add_grant(1: string workspace_id, 2: binary grant) throws (1: accord.Fault fault)
  binary list_grants(1: string workspace_id) throws (1: accord.Fault fault)
  string find_signer(1: binary address) throws (1: accord.Fault fault)

  binary relay_call(1: binary call, 2: double wait) throws (1: accord.Fault fault)
  binary deliver_call(1: binary call, 2: double wait) throws (1: accord.Fault fault)
  binary list_hosts() throws (1: accord.Fault fault)
  binary poll_calls(1: string executor, 2: binary host, 3: double wait) throws (1: accord.Fault fault)
  void send_reply(1: string executor, 2: binary reply) throws (1: accord.Fault fault)
}
