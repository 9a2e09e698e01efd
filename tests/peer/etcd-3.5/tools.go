//go:build tools

// Package peer pins etcd 3.5, which tests upgrade from and compare with, and its tools.
package peer

import (
	_ "go.etcd.io/etcd/etcdctl/v3"
	_ "go.etcd.io/etcd/etcdutl/v3"
	_ "go.etcd.io/etcd/server/v3"
)
