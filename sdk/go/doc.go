// Package quorate is the client of Quorate, a coordination service.
//
// A [Client] stores keys, follows configuration with a [Cache], announces an instance with a [Registration], finds
// instances with a [Service], and holds locks with a [Guard]. It moves to another member when one fails, and repeats a
// write only in a way that applies it once.
//
// All types are safe for concurrent use. A context limits the call that takes it, and not the life of the result: a
// guard, lease, watch, cache, service or registration lasts until its Close, or that of the client.
//
// Keys and values are strings, which may hold any bytes. Every error of the client is or wraps an [*Error].
package quorate

// Version is the version of this library.
const Version = "0.7.0"
