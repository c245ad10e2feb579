// The types that only Go has. tables_test.go has the others.

package quorate

import (
	"fmt"
	"log/slog"
	"net/url"
	"testing"
)

// wantDecoded compares the error, or else what show makes of the value.
func wantDecoded[T any](t *testing.T, show func(T) string, cases map[string]map[string]string) {
	t.Helper()
	for want, keys := range cases {
		value, err := decodeKeys[T](keys)
		got := fmt.Sprint(err)
		if err == nil {
			got = show(value)
		}
		if got != want {
			t.Errorf("%q: got %s, want %s", keys, got, want)
		}
	}
}

func TestURLs(t *testing.T) {
	type settings struct {
		Proxy *url.URL
		Home  url.URL `default:"/home"`
		Peers []*url.URL
	}
	wantDecoded(t, func(s settings) string { return fmt.Sprint(s.Proxy, &s.Home, s.Peers) }, map[string]map[string]string{
		"<nil> /home []":                     {"/c/proxy": "", "/c/home": ""},
		"https://u:p@a.invalid/?q=1 /b [/p]": {"/c/proxy": "\uFEFFhttps://u:p@a.invalid/?q=1\r\n", "/c": `{"home": "/b", "peers": ["/p"]}`},
		"//a.invalid /parts []":              {"/c/proxy/host": "a.invalid", "/c/home": `{"path": "/parts"}`},
		"/c/proxy is not a valid url.URL":    {"/c/proxy": "http://a.invalid:secret"},
		"/c/home is not a valid url.URL":     {"/c": `{"home": [1]}`},
	})
}

func TestEmbeddedPointers(t *testing.T) {
	type Common struct {
		*Common
		Region string `default:"eu"`
	}
	type settings struct {
		*Common
		*sizes
		*slog.Logger
	}
	wantDecoded(t, func(s settings) string { return fmt.Sprint(*s.Common, *s.sizes, s.Logger) }, map[string]map[string]string{
		"{<nil> eu} {1 7} <nil>":    {"/c/size": "1"},
		"{<nil> us} {1 2} <nil>":    {"/c": `{"size": 1, "idle": 2}`, "/c/region": "us"},
		"{<nil> below} {1 7} <nil>": {"/c/size": "1", "/c/common/region": "below"},
		"/c/size is missing":        {},
	})
}

func TestNullsAndSpellings(t *testing.T) {
	type settings struct {
		MaxSize uint8
		Limit   *int       `default:"1"`
		Level   slog.Level `default:"warn"`
		Snake   int        `json:"a_b"`
		Kebab   int        `json:"a-b"`
	}
	wantDecoded(t, func(s settings) string { return fmt.Sprint(s) }, map[string]map[string]string{
		"{30 <nil> WARN 1 0}":             {"/c/max-size": "+3e1", "/c/limit": "", "/c/level": "", "/c/a_b": "1"},
		"/c/maxsize is not a valid uint8": {"/c/maxsize": ""},
	})
}
