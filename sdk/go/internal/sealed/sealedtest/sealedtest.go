// Package sealedtest seals values for the tests of all modules.
package sealedtest

import (
	"bytes"
	"encoding/base64"
	"errors"
	"io"

	"filippo.io/age"
)

// Seal panics if age refuses the recipients.
func Seal(plain string, recipients ...age.Recipient) string {
	var message bytes.Buffer
	writer, err := age.Encrypt(&message, recipients...)
	if err == nil {
		_, err = io.WriteString(writer, plain)
		err = errors.Join(err, writer.Close())
	}
	if err != nil {
		panic(err)
	}
	return "sealed:" + base64.StdEncoding.EncodeToString(message.Bytes())
}
