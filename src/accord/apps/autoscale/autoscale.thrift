// Served beside Judicator, on the same port and without multiplexing. accord.thrift describes the protocol.

include "../../rpc/accord.thrift"

namespace * accord_autoscale

service Autoscale {
  /** A Pools document: the pools of executors, with the latest decisions about each. */
  binary pools() throws (1: accord.Fault fault)

  /** Keep a pool at so many executors; -1: let it follow the work again. A PoolRecord document. */
  binary fix_pool(1: string name, 2: i64 number) throws (1: accord.Fault fault)
}
