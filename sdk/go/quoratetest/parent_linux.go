package quoratetest

import (
	"os/exec"
	"syscall"
)

// dieWithParent stops the member even if a panic or a timeout skips the clean-up of the test.
func dieWithParent(cmd *exec.Cmd) { cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} }
