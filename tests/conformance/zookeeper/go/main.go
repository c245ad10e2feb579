// A contender with go-zookeeper's lock, watches and parsers of four-letter words. ../README.md has its commands.
package main

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log"
	"net"
	"os"
	"strings"
	"time"

	"github.com/go-zookeeper/zk"
)

const lockPath = "/lock"

var open = zk.WorldACL(zk.PermAll)

type contender struct {
	conn    *zk.Conn
	name    string
	servers []string
	lock    *zk.Lock

	data            []byte
	children        []string
	dataChanged     <-chan zk.Event
	childrenChanged <-chan zk.Event
}

func main() {
	c := contender{name: os.Args[1], servers: strings.Split(os.Args[2], ",")}
	timeout, err := time.ParseDuration(os.Args[3] + "ms")
	must(err)
	c.conn, _, err = zk.Connect(c.servers, timeout, zk.WithDialer(dial))
	must(err)
	defer c.conn.Close()
	if login := os.Getenv("CONTENDER_LOGIN"); login != "" {
		must(c.conn.AddAuth("digest", []byte(login)))
	}
	_, err = c.conn.Create("/members/"+c.name, nil, zk.FlagEphemeral, open)
	must(err)
	c.watchData()
	c.watchChildren()
	fmt.Println("ready")
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		fmt.Println(c.answer(strings.Fields(lines.Text())))
	}
}

func dial(network, address string, timeout time.Duration) (net.Conn, error) {
	file := os.Getenv("CONTENDER_CA")
	if file == "" {
		return net.DialTimeout(network, address, timeout)
	}
	ca, err := os.ReadFile(file)
	must(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	// The library's timeout of one second is too short for a handshake on a busy machine.
	return tls.Dial(network, address, &tls.Config{RootCAs: roots})
}

func (c *contender) answer(command []string) any {
	switch command[0] {
	case "lock":
		c.acquire()
		return "locked"
	case "count":
		version := c.stat("/counter").Version
		// A repeated write finds the version that its first attempt made.
		retry(func() error {
			_, err := c.conn.Multi(&zk.SetDataRequest{Path: "/counter", Data: []byte(c.name), Version: version})
			return err
		}, zk.ErrBadVersion)
		return version
	case "unlock":
		retry(c.lock.Unlock, zk.ErrNoNode)
		return "unlocked"
	case "follow":
		c.follow(command[1])
		return "followed"
	case "session":
		owner := c.stat("/members/" + c.name).EphemeralOwner
		if owner != c.conn.SessionID() {
			log.Fatalf("the session %d has replaced %d", c.conn.SessionID(), owner)
		}
		return owner
	case "words":
		return c.modes()
	}
	panic(fmt.Sprint("unknown command ", command))
}

// The library's lock leaves its node in the queue when it fails, so a new attempt first deletes that node.
func (c *contender) acquire() {
	c.lock = zk.NewLock(c.conn, lockPath, open)
	for err := c.lock.Lock(); err != nil; err = c.lock.Lock() {
		if !isLost(err) {
			panic(err)
		}
		retry(c.leaveQueue, nil)
	}
}

func (c *contender) leaveQueue() error {
	children, _, err := c.conn.Children(lockPath)
	if err != nil {
		return err
	}
	for _, child := range children {
		found, stat, err := c.conn.Exists(lockPath + "/" + child)
		if err == nil && found && stat.EphemeralOwner == c.conn.SessionID() {
			err = c.conn.Delete(lockPath+"/"+child, -1)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// follow reads only after an event, so a lost watch makes it hang.
func (c *contender) follow(wanted string) {
	for string(c.data) != wanted || strings.Join(c.children, " ") != wanted {
		select {
		case event := <-c.dataChanged:
			must(event.Err)
			c.watchData()
		case event := <-c.childrenChanged:
			must(event.Err)
			c.watchChildren()
		}
	}
}

func (c *contender) watchData() {
	retry(func() (err error) {
		c.data, _, c.dataChanged, err = c.conn.GetW("/app")
		return err
	}, nil)
}

func (c *contender) watchChildren() {
	retry(func() (err error) {
		c.children, _, c.childrenChanged, err = c.conn.ChildrenW("/app")
		return err
	}, nil)
}

func (c *contender) stat(path string) (stat *zk.Stat) {
	retry(func() (err error) {
		_, stat, err = c.conn.Get(path)
		return err
	}, nil)
	return stat
}

func (c *contender) modes() string {
	healthy := zk.FLWRuok(c.servers, time.Minute)
	all, parsed := zk.FLWSrvr(c.servers, time.Minute)
	// A member that has not heard of the new leader yet says that it is not serving.
	for deadline := time.Now().Add(30 * time.Second); !parsed && time.Now().Before(deadline); {
		time.Sleep(20 * time.Millisecond)
		all, parsed = zk.FLWSrvr(c.servers, time.Minute)
	}
	var modes []string
	for i, stats := range all {
		must(stats.Error)
		if !healthy[i] || stats.NodeCount == 0 || stats.Counter == 0 {
			log.Fatalf("ruok: %v, srvr: %+v", healthy[i], stats)
		}
		modes = append(modes, stats.Mode.String())
	}
	return strings.Join(modes, " ")
}

// retry repeats a request while the connection is lost. It accepts success and the expected error.
func retry(request func() error, expected error) {
	err := request()
	for isLost(err) {
		err = request()
	}
	if !errors.Is(err, expected) {
		must(err)
	}
}

// The library passes on the error of the socket if it cannot send a request.
func isLost(err error) bool {
	var socket net.Error
	return errors.Is(err, zk.ErrConnectionClosed) || errors.Is(err, zk.ErrNoServer) || errors.As(err, &socket)
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}
