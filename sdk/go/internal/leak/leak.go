// Package leak finds goroutines that outlive a client, for the tests and the conformance adapter.
package leak

import (
	"regexp"
	"runtime"
	"strings"
	"time"
)

// A goroutine that has signalled its end needs a moment to exit. On a busy machine that moment can be long.
const patience = 3 * time.Second

var ownFrame = regexp.MustCompile(`(?m)^(created by )?(quorate\.invalid/quorate\.|google\.golang\.org/grpc)`)

// Find returns the stacks of the goroutines that run code of the library or of gRPC.
func Find() []string {
	buffer := make([]byte, 16<<20)
	for began := time.Now(); ; time.Sleep(time.Millisecond) {
		var found []string
		for stack := range strings.SplitSeq(string(buffer[:runtime.Stack(buffer, true)]), "\n\n") {
			if ownFrame.MatchString(stack) {
				found = append(found, stack)
			}
		}
		if len(found) == 0 || time.Since(began) > patience {
			return found
		}
	}
}
