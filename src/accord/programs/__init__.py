"""The third-party programs that Accord runs (bubblewrap, etcd and mongod): finding and installing them."""
