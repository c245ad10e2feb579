// Package quoratev1 has the generated stubs of the API.
package quoratev1

import "google.golang.org/protobuf/reflect/protoregistry"

// The stubs register here. In the global registries, they would make a program with its own stubs panic at its start.
var (
	files protoregistry.Files
	types protoregistry.Types
)
