// Served beside Judicator, on the same port and without multiplexing. accord.thrift describes the protocol.

include "../../rpc/accord.thrift"

namespace * accord_autoscale

service Autoscale {
  /** A Pools document: the pools of executors, with the latest decisions about each. */
  binary list_pools() throws (1: accord.Fault fault)

  /** Pins a pool's size, or unpins it (-1). Returns a PoolRecord document. */
  binary pin_pool_size(1: string name, 2: i64 size) throws (1: accord.Fault fault)
}
