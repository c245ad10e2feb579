// A pool that follows the account in the configuration. It takes an account only after a connection with it has worked.

package main

import (
	"cmp"
	"context"
	"errors"
	"log"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"quorate.invalid/quorate"
)

type account struct {
	User     string `quorate:"db-user,required"`
	Password string `quorate:"db-password,required"` // The library opens it with QUORATE_IDENTITY_FILE.
}

type database struct {
	*pgxpool.Pool
	config *quorate.Config[account]
	inUse  atomic.Pointer[account] // Nil until an account has worked.

	mu      sync.Mutex // Only one account is on trial at a time.
	failure string     // The last one in the log.
}

// openDatabase also succeeds while the database is down.
func openDatabase(ctx context.Context, config *quorate.Config[account]) (*database, error) {
	db := &database{config: config}
	settings, err := pgxpool.ParseConfig("") // PGHOST, PGPORT and PGDATABASE
	if err != nil {
		return nil, err
	}
	settings.ConnConfig.ConnectTimeout = cmp.Or(settings.ConnConfig.ConnectTimeout, 5*time.Second)
	settings.BeforeConnect = func(_ context.Context, login *pgx.ConnConfig) error {
		present := db.inUse.Load()
		if present == nil {
			return errors.New("no account has worked yet")
		}
		login.User, login.Password = present.User, present.Password
		return nil
	}
	if db.Pool, err = pgxpool.NewWithConfig(ctx, settings); err != nil {
		return nil, err
	}
	// A rollout waits until this listener has returned.
	config.OnChange(func(quorate.ConfigUpdate[account]) { db.follow() })
	db.follow()
	// A stored account that has failed is tried again, because the database may have been down.
	go func() {
		for range time.Tick(2 * time.Second) {
			db.follow()
		}
	}()
	return db, nil
}

// follow moves the pool to the account of the configuration, if that one works.
func (db *database) follow() {
	db.mu.Lock()
	defer db.mu.Unlock()
	wanted := db.config.Value()
	if present := db.inUse.Load(); present != nil && *present == wanted {
		return
	}
	login := db.Config().ConnConfig
	login.User, login.Password = wanted.User, wanted.Password
	trial, err := pgx.ConnectConfig(context.Background(), login)
	if err != nil {
		if err.Error() != db.failure { // The errors of pgx have no password.
			db.failure = err.Error()
			log.Print("cannot use the account of the configuration: ", err)
		}
		if db.config.Value() == wanted { // A newer candidate gets its own trial.
			db.config.Refuse("cannot connect to the database with this account") // It does nothing without a candidate.
		}
		return
	}
	trial.Close(context.Background())
	db.failure = ""
	db.inUse.Store(&wanted)
	db.Reset() // Idle connections end now, and busy ones after their request.
}

func (db *database) check(ctx context.Context) error {
	_, err := db.Exec(ctx, "SELECT 1")
	return err
}

func (db *database) store(ctx context.Context, n int64) (status int) {
	if _, err := db.Exec(ctx, "INSERT INTO orders (id) VALUES ($1)", n); err != nil {
		log.Print(err)
		return http.StatusInternalServerError
	}
	return http.StatusOK
}
