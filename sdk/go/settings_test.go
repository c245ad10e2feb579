// This test is inside the package, because a client does not show its timeout.

package quorate

import (
	"strings"
	"testing"
	"time"
)

func TestTimeoutIsReadAsByTheCommandLine(t *testing.T) {
	read := func(text string) (time.Duration, error) {
		return (&settings{given: map[string]string{"TIMEOUT": text}}).timeout()
	}
	for text, want := range map[string]int64{
		"": 5000, "250ms": 250, "1m1.5s": 61_500, "1.s": 1000, ".5s": 500, "1d1h": 90_000_000, "0s": 1, "1000000d": 864_000_000_000,
	} {
		if got, err := read(text); err != nil || got != time.Duration(want)*time.Millisecond {
			t.Errorf("%q: got %v and %v, want %d ms", text, got, err, want)
		}
	}
	for cause, texts := range map[string][]string{
		"a unit":   {"5", "1h30", "s", "5 s", " 5s", "1h 5m", "5us", "5S", "+5s", "-5s", "1.2.3s"},
		"too long": {"99999999999999999999999d"},
	} {
		for _, text := range texts {
			if _, err := read(text); err == nil || !strings.Contains(err.Error(), cause) {
				t.Errorf("%q: got %v, want an error with %q", text, err, cause)
			}
		}
	}
}

func TestHostNamesMayHaveUnderscores(t *testing.T) {
	if address, _, err := parseEndpoint("quorate_1:2379"); err != nil || address != "quorate_1:2379" {
		t.Fatalf("got %q and %v", address, err)
	}
}
