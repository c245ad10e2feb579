// Command etcd is etcd itself, in the version of go.mod. `make bench` compares Quorate with it.
package main

import (
	"os"

	"go.etcd.io/etcd/server/v3/etcdmain"
)

func main() { etcdmain.Main(os.Args) }
