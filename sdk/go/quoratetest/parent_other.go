//go:build !linux

package quoratetest

import "os/exec"

// dieWithParent does nothing, because only Linux can tie a process to its parent.
func dieWithParent(*exec.Cmd) {}
