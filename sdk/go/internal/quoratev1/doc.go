// Package quoratev1 has the generated stubs of the API.
package quoratev1
