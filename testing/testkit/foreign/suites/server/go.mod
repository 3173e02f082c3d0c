// Replaces etcd's server in the module of the parent directory, which also selects the dependencies. Test-only.
module go.etcd.io/etcd/server/v3

go 1.27.0
